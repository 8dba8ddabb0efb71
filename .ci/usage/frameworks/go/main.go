// A server that runs natively and as a pod. Its responses are compared.
package main

import (
	"cmp"
	"context"
	"embed"
	"encoding/json"
	"fmt"
	"html/template"
	"io"
	"log"
	"net"
	"net/http"
	"os"
	"os/signal"
	"runtime"
	"sync/atomic"
	"syscall"
	"time"
)

//go:embed static
var static embed.FS

var page = template.Must(template.New("page").Parse("<h1>Hello, {{.}}</h1>"))

var ticks, failedLogins atomic.Int64

// respond adds a route that responds with a value as JSON, or with an error and status 502.
func respond(pattern string, get func(*http.Request) (any, error)) {
	http.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
		value, err := get(r)
		if err != nil {
			http.Error(w, err.Error(), http.StatusBadGateway)
			return
		}
		json.NewEncoder(w).Encode(value)
	})
}

func addPages() {
	http.Handle("GET /static/", http.FileServerFS(static))
	http.HandleFunc("GET /hello/{name}", func(w http.ResponseWriter, r *http.Request) { page.Execute(w, r.PathValue("name")) })
	http.HandleFunc("POST /login", func(w http.ResponseWriter, r *http.Request) {
		if failedLogins.Add(1) > 2 {
			http.Error(w, "locked out", http.StatusTooManyRequests)
			return
		}
		http.Error(w, "wrong password", http.StatusUnauthorized)
	})
	http.HandleFunc("POST /echo", func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		w.Write(body)
	})
	http.HandleFunc("/trailer", func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Trailer", "Checksum")
		fmt.Fprint(w, "body")
		w.Header().Set("Checksum", "1234")
	})
	http.HandleFunc("/panic", func(http.ResponseWriter, *http.Request) { panic("on purpose") })
	http.HandleFunc("/exit", func(http.ResponseWriter, *http.Request) { os.Exit(7) })
	http.HandleFunc("/slow", func(w http.ResponseWriter, r *http.Request) {
		log.Print("a slow request has begun")
		time.Sleep(3 * time.Second)
		fmt.Fprint(w, "finished")
	})
	respond("/ticks", func(*http.Request) (any, error) { return ticks.Load() >= 10, nil })
	respond("/time", func(*http.Request) (any, error) {
		tokyo, err := time.LoadLocation("Asia/Tokyo")
		if err != nil {
			return nil, err
		}
		return []string{time.Unix(1e9, 0).String(), time.Unix(1e9, 0).In(tokyo).String()}, nil
	})
	respond("/hostname", func(*http.Request) (any, error) { return os.Hostname() })
	// It responds only if the network is polled while a goroutine is always ready to run.
	respond("/busy", func(r *http.Request) (any, error) {
		ctx, cancel := context.WithCancel(r.Context())
		defer cancel()
		go func() {
			for ctx.Err() == nil {
				runtime.Gosched()
			}
		}()
		return fetch(http.DefaultClient, "http://localhost:"+port+"/hello/busy")
	})
}

var port = cmp.Or(os.Getenv("PORT"), "8080")

func main() {
	stopping, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	go func() {
		for range time.Tick(50 * time.Millisecond) {
			ticks.Add(1)
		}
	}()
	addPages()
	addEvents(stopping)
	addSockets()
	addDatabases()
	server := &http.Server{Addr: net.JoinHostPort("", port)}
	go func() {
		if err := server.ListenAndServe(); err != http.ErrServerClosed {
			log.Fatal(err)
		}
	}()
	<-stopping.Done()
	log.Print("stopped with the error ", server.Shutdown(context.Background()))
}
