package main

import (
	"fmt"
	"io"
	"log"
	"net/http"
	"os"

	"my-app/notes"
)

func main() {
	http.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) { fmt.Fprintln(w, "grown") })
	http.HandleFunc("/count", func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, notes.Count()) })
	http.HandleFunc("/fail", func(w http.ResponseWriter, r *http.Request) { fail() })
	http.HandleFunc("POST /notes", func(w http.ResponseWriter, r *http.Request) {
		w.Write(notes.Process(notes.Must(io.ReadAll(r.Body))))
	})
	http.HandleFunc("POST /relay", func(w http.ResponseWriter, r *http.Request) {
		body, err := notes.Relay(string(notes.Must(io.ReadAll(r.Body))), []byte("note"))
		if err != nil {
			http.Error(w, err.Error(), http.StatusBadGateway)
			return
		}
		w.Write(body)
	})
	http.HandleFunc("/half", func(w http.ResponseWriter, r *http.Request) {
		w.Write(make([]byte, 100_000))
		fail()
	})
	log.Fatal(http.ListenAndServe(":"+os.Getenv("PORT"), nil))
}
