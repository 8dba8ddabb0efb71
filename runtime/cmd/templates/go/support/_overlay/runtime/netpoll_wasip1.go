// The network poller, on wasi:io/poll. The descriptors that it takes are those of InitPollables in internal/poll.

package runtime

import "unsafe"

const (
	// The bits of such a descriptor. The pollable for reading is in its upper half.
	descriptorHasPollables = 1 << 31
	descriptorOnlyReads    = 1 << 30
	descriptorLowPollable  = descriptorOnlyReads - 1

	// The least nanoseconds between two polls that do not wait: the time of each grows with the number of pollables.
	minPollInterval = 1e6
	// After so many nanoseconds the network is polled even if goroutines are ready to run.
	maxPollInterval = 10e6

	errnoNotSupported = 58
)

// A pollWaiter stands for a goroutine that waits to read ('r') or to write ('w').
type pollWaiter struct {
	pd   *pollDesc
	mode int32
}

var poller struct {
	lock mutex
	// These have the same length. Their first element is for the timeout.
	pollables []uint32
	waiters   []pollWaiter
	lastPoll  int64
	// The address and the length of the host's list of ready pollables.
	ready [2]uint32
}

//go:wasmimport wasi:io/poll@0.2.12 poll
func hostPoll(pollables *uint32, count uint32, ready *[2]uint32)

//go:wasmimport wasi:io/poll@0.2.12 [resource-drop]pollable
func hostDropPollable(pollable uint32)

//go:wasmimport wasi:clocks/monotonic-clock@0.2.12 subscribe-duration
func hostTimer(nanoseconds int64) uint32

//go:wasmimport wasi:clocks/monotonic-clock@0.2.12 now
func hostNow() int64

func netpollinit() {
	poller.pollables = make([]uint32, 1)
	poller.waiters = make([]pollWaiter, 1)
}

func netpollIsPollDescriptor(uintptr) bool { return false }

// netpollBreak has nothing to do, because no other thread can be in netpoll.
func netpollBreak() {}

// netpollopen refuses files, which package os then uses with blocking calls.
func netpollopen(fd uintptr, pd *pollDesc) int32 {
	if fd&descriptorHasPollables == 0 {
		return errnoNotSupported
	}
	pd.user = 0
	return 0
}

// armedBit is set in pollDesc.user while the poller has waiters for that mode.
func armedBit(mode int32) uint32 {
	if mode == 'r' {
		return 1
	}
	return 2
}

func netpollarm(pd *pollDesc, mode int) {
	bit := armedBit(int32(mode))
	if pd.user&bit != 0 {
		return
	}
	// The lock keeps the garbage collector from running other goroutines while the lists grow.
	lock(&poller.lock)
	pd.user |= bit
	if mode == 'r' {
		addPollWaiter(uint32(pd.fd>>32), pollWaiter{pd, 'r'})
	}
	if mode == 'w' || pd.fd&descriptorOnlyReads != 0 {
		addPollWaiter(uint32(pd.fd&descriptorLowPollable), pollWaiter{pd, int32(mode)})
	}
	unlock(&poller.lock)
}

func addPollWaiter(pollable uint32, waiter pollWaiter) {
	poller.pollables = append(poller.pollables, pollable)
	poller.waiters = append(poller.waiters, waiter)
}

// removeDisarmedWaiters allocates nothing, because netpoll may run without a P.
func removeDisarmedWaiters() {
	kept := 1
	for at := 1; at < len(poller.waiters); at++ {
		if waiter := poller.waiters[at]; waiter.pd.user&armedBit(waiter.mode) != 0 {
			poller.pollables[kept] = poller.pollables[at]
			poller.waiters[kept] = waiter
			kept++
		}
	}
	poller.pollables = poller.pollables[:kept]
	poller.waiters = poller.waiters[:kept]
}

func netpollclose(fd uintptr) int32 {
	for _, waiter := range poller.waiters[1:] {
		if waiter.pd.fd == fd {
			waiter.pd.user = 0
		}
	}
	removeDisarmedWaiters()
	return 0
}

// netpoll waits for up to delay nanoseconds, or without a limit if that is negative. It returns the goroutines that can
// go on, and the change in the number of waiting ones.
func netpoll(delay int64) (runnable gList, change int32) {
	if delay <= 0 && len(poller.waiters) == 1 {
		return
	}
	if delay == 0 && hostNow()-poller.lastPoll < minPollInterval {
		return
	}
	first := 1
	if delay >= 0 {
		first = 0
		poller.pollables[0] = hostTimer(delay)
	}
	mark := markArena()
	hostPoll(&poller.pollables[first], uint32(len(poller.pollables)-first), &poller.ready)
	if delay >= 0 {
		hostDropPollable(poller.pollables[0])
	}
	for _, at := range unsafe.Slice((*uint32)(unsafe.Add(nil, poller.ready[0])), poller.ready[1]) {
		if waiter := poller.waiters[first+int(at)]; waiter.pd != nil {
			waiter.pd.user &^= armedBit(waiter.mode)
			change += netpollready(&runnable, waiter.pd, waiter.mode)
		}
	}
	releaseArena(mark)
	removeDisarmedWaiters()
	poller.lastPoll = hostNow()
	return
}

// checkTimeouts is called whenever a goroutine yields or parks. The scheduler itself polls only when it is idle, and on
// other platforms has a thread for the rest.
func checkTimeouts() {
	if len(poller.waiters) <= 1 || hostNow()-poller.lastPoll < maxPollInterval {
		return
	}
	runnable, change := netpoll(0)
	for !runnable.empty() {
		goready(runnable.pop(), 1)
	}
	netpollAdjustWaiters(change)
}
