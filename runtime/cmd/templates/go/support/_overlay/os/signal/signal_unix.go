// The only signal is the node's request to stop.

package signal

import (
	"internal/poll"
	"os"
	"syscall"
)

const numSig = 65

// The lock of handlers guards this.
var ignored [numSig]bool

//go:wasmimport sampan:lifecycle/shutdown@0.1.0 subscribe
func hostSubscribe() uint32

//go:wasmimport sampan:lifecycle/shutdown@0.1.0 requested
func hostRequested() bool

// The node leaves it to a program with these imports to end itself, even if that never calls Notify.
func init() {
	go func() {
		var fd poll.FD
		fd.InitPollables(hostSubscribe(), 0)
		// This cannot fail: the FD has no deadline, and is never closed.
		_ = fd.RawRead(func(uintptr) bool { return hostRequested() })
		stop()
	}()
}

func stop() {
	handlers.Lock()
	wantsTerm := handlers.ref[syscall.SIGTERM] > 0
	wantsInterrupt := handlers.ref[syscall.SIGINT] > 0
	isIgnored := ignored[syscall.SIGTERM]
	handlers.Unlock()
	switch {
	case wantsTerm:
		process(syscall.SIGTERM)
	case wantsInterrupt:
		process(syscall.SIGINT)
	case !isIgnored:
		os.Exit(128 + int(syscall.SIGTERM))
	}
}

func signum(signal os.Signal) int {
	if number, ok := signal.(syscall.Signal); ok && number < numSig {
		return int(number)
	}
	return -1
}

func enableSignal(number int)  { ignored[number] = false }
func disableSignal(number int) {}
func ignoreSignal(number int)  { ignored[number] = true }

func signalIgnored(number int) bool { return ignored[number] }
