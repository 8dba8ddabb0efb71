// The options of sockets.

package net

import (
	"cmp"
	"syscall"
	"time"
)

func setReadBuffer(fd *netFD, bytes int) error {
	if fd.isTCP {
		return setOption(fd, tcpSetReceiveBuffer, uint64(bytes))
	}
	return setOption(fd, udpSetReceiveBuffer, uint64(bytes))
}

func setWriteBuffer(fd *netFD, bytes int) error {
	if fd.isTCP {
		return setOption(fd, tcpSetSendBuffer, uint64(bytes))
	}
	return setOption(fd, udpSetSendBuffer, uint64(bytes))
}

func setKeepAlive(fd *netFD, isEnabled bool) error { return setOption(fd, tcpSetKeepAlive, isEnabled) }

// In the following three, 0 stands for Go's default, and a negative value changes nothing.

func setKeepAliveIdle(fd *netFD, idle time.Duration) error {
	if idle < 0 {
		return nil
	}
	return setOption(fd, tcpSetKeepAliveIdle, uint64(cmp.Or(idle, defaultTCPKeepAliveIdle)))
}

func setKeepAliveInterval(fd *netFD, interval time.Duration) error {
	if interval < 0 {
		return nil
	}
	return setOption(fd, tcpSetKeepAliveInterval, uint64(cmp.Or(interval, defaultTCPKeepAliveInterval)))
}

func setKeepAliveCount(fd *netFD, count int) error {
	if count < 0 {
		return nil
	}
	return setOption(fd, tcpSetKeepAliveCount, uint32(cmp.Or(count, defaultTCPKeepAliveCount)))
}

// WASI lacks this option. The node sets it for accepted connections, and for no others.
func setNoDelay(fd *netFD, noDelay bool) error {
	if noDelay != fd.isAccepted {
		return syscall.ENOPROTOOPT
	}
	return nil
}

func setLinger(*netFD, int) error { return syscall.ENOPROTOOPT }

func setOption[T any](fd *netFD, method func(uint32, T, *hostResult), value T) error {
	return fd.callIfOpen("setsockopt", func(r *hostResult) { method(fd.handle, value, r) })
}
