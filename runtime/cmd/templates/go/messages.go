package main

import (
	"cmp"
	"fmt"
	"os"

	"{name}/support/messaging"
)

// The node calls the handler for each message, in a new instance. It does not call main.
func init() {
	messaging.Handle(greet)
}

// After an error, the message is delivered again.
func greet(message messaging.Message) error {
	fmt.Printf("received %d bytes on %s\n", len(message.Body), message.Subject)
	text := fmt.Sprintf("%s from Go, %s", cmp.Or(os.Getenv("GREETING"), "Hello"), message.Body)
	return messaging.Publish("{name}/greetings", []byte(text))
}

func main() {}
