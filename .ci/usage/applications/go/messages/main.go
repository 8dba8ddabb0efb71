package main

import (
	"my-app/notes"
	"my-app/support/messaging"
)

func init() {
	messaging.Handle(func(message messaging.Message) error {
		if string(message.Body) == "fail" {
			fail()
		}
		return messaging.Publish("my-app/greetings", notes.Process(message.Body))
	})
}

func main() {}
