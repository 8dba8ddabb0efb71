// Package messaging handles and publishes messages of the MQTT broker that the container names, by way of
// wasmcloud:messaging 0.2.
package messaging

import "errors"

// A Message is a received message.
type Message struct {
	// The topic a/b arrives as the subject a.b. Both forms can be published to.
	Subject string
	Body    []byte
	// ReplyTo is the subject for a reply, or empty.
	ReplyTo string
}

var handler = func(Message) error { return errors.New("no init function has called messaging.Handle") }

// Handle sets the handler for all messages. Call it from an init function.
func Handle(h func(Message) error) {
	handler = h
}

// Publish returns when the broker has the message. On other platforms than WebAssembly it fails, unless a test replaces it.
var Publish = func(subject string, body []byte) error { return errors.ErrUnsupported }
