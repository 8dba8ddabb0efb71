// The host's functions, and the one that it calls.

package messaging

import (
	"errors"
	"strings"
	"syscall"
	"unsafe"
)

// These outlive the call of the handler, because the host reads them afterwards.
var (
	outcome struct {
		tag   uint32
		error syscall.HostList
	}
	failure []byte
)

//go:wasmimport wasmcloud:messaging/consumer@0.2.0 publish
func hostPublish(subject string, body *byte, length, hasReplyTo uint32, replyTo string, result *syscall.HostResult)

func init() {
	Publish = func(subject string, body []byte) (err error) {
		syscall.CallHost(func(r *syscall.HostResult) {
			if hostPublish(subject, unsafe.SliceData(body), uint32(len(body)), 0, "", r); r.Tag(0) != 0 {
				err = errors.New(r.List(4).String())
			}
		})
		return err
	}
}

// The arguments are in the arena, and are freed with the instance.
//
//go:wasmexport wasmcloud:messaging/handler@0.2.0#handle-message
func handleMessage(subject string, body *byte, length, hasReplyTo uint32, replyTo string) unsafe.Pointer {
	outcome.tag = 0
	if err := handler(Message{subject, unsafe.Slice(body, length), replyTo}); err != nil {
		failure = []byte(strings.ToValidUTF8(err.Error(), "?"))
		outcome.tag = 1
		outcome.error = syscall.HostListOf(failure)
	}
	return unsafe.Pointer(&outcome)
}
