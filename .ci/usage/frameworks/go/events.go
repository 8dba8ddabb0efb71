// Server-sent events.

package main

import (
	"context"
	"fmt"
	"net/http"
	"sync"
)

func addEvents(stopping context.Context) {
	var viewers sync.Map
	http.HandleFunc("GET /events", func(w http.ResponseWriter, r *http.Request) {
		events := make(chan string, 16)
		viewers.Store(r, events)
		defer viewers.Delete(r)
		w.Header().Set("Content-Type", "text/event-stream")
		for {
			w.(http.Flusher).Flush()
			select {
			case event := <-events:
				fmt.Fprintf(w, "data: %s\n\n", event)
			case <-r.Context().Done():
				return
			case <-stopping.Done():
				return
			}
		}
	})
	// It returns the number of viewers.
	respond("POST /events", func(r *http.Request) (any, error) {
		count := 0
		for _, events := range viewers.Range {
			events.(chan string) <- r.FormValue("text")
			count++
		}
		return count, nil
	})
}
