// What the calls of wasi:sockets have in common: errors, addresses and waiting.

package net

import (
	"context"
	"internal/poll"
	"net/netip"
	"sync"
	"syscall"
)

type hostResult = syscall.HostResult

// The cases of WASI's address family.
const (
	hostIPv4 = iota
	hostIPv6
)

// The cases of WASI's error code.
var hostErrors = [...]error{
	syscall.EIO, syscall.EACCES, syscall.ENOTSUP, syscall.EINVAL, syscall.ENOMEM, syscall.ETIMEDOUT, syscall.EALREADY,
	syscall.EINVAL, syscall.EAGAIN, syscall.EINVAL, syscall.EMFILE, syscall.EADDRNOTAVAIL, syscall.EADDRINUSE,
	syscall.EHOSTUNREACH, syscall.ECONNREFUSED, syscall.ECONNRESET, syscall.ECONNABORTED, syscall.EMSGSIZE,
	errNoSuchHost, errServerTemporarilyMisbehaving, errServerMisbehaving,
}

var podNetwork = sync.OnceValue(hostNetwork)

// hostError returns the error of a result whose payload is at this offset.
func hostError(r *hostResult, offset int) error {
	if r.Tag(0) == 0 {
		return nil
	}
	return hostErrors[r.Tag(offset)]
}

// callForNothing makes a call that returns only an error.
func callForNothing(call func(*hostResult)) (err error) {
	syscall.CallHost(func(r *hostResult) {
		call(r)
		err = hostError(r, 1)
	})
	return err
}

// callFor makes a call that returns an error, or a T with the alignment of four bytes.
func callFor[T any](call func(*hostResult)) (value T, err error) {
	syscall.CallHost(func(r *hostResult) {
		call(r)
		if err = hostError(r, 4); err == nil {
			value = *(*T)(r.At(4))
		}
	})
	return value, err
}

// await repeats try while that returns EAGAIN, and waits for the pollable in between. Then it drops the pollable.
func await(ctx context.Context, pollable uint32, try func() error) (err error) {
	var fd poll.FD
	fd.InitPollables(pollable, 0)
	defer fd.Close()
	stop := context.AfterFunc(ctx, func() { fd.SetReadDeadline(aLongTimeAgo) })
	defer stop()
	interrupted := fd.RawRead(func(uintptr) bool {
		err = try()
		return err != syscall.EAGAIN
	})
	if interrupted != nil {
		return mapErr(ctx.Err())
	}
	return err
}

// A hostAddress is WASI's socket address in memory. The fields of the other family are undefined.
type hostAddress struct {
	family uint8
	_      [3]byte
	port   uint16
	ipv4   [4]byte
	_      [2]byte
	ipv6   [8]uint16
	zone   uint32
}

// toHostAddress converts a result of the method sockaddr.
func toHostAddress(address syscall.Sockaddr) (converted hostAddress) {
	switch address := address.(type) {
	case *syscall.SockaddrInet4:
		converted = hostAddress{family: hostIPv4, port: uint16(address.Port), ipv4: address.Addr}
	case *syscall.SockaddrInet6:
		converted = hostAddress{family: hostIPv6, port: uint16(address.Port), zone: address.ZoneId}
		for at := range converted.ipv6 {
			converted.ipv6[at] = uint16(address.Addr[2*at])<<8 | uint16(address.Addr[2*at+1])
		}
	}
	return converted
}

func (a hostAddress) ip() netip.Addr {
	if a.family == hostIPv4 {
		return netip.AddrFrom4(a.ipv4)
	}
	var bytes [16]byte
	for at, group := range a.ipv6 {
		bytes[2*at] = byte(group >> 8)
		bytes[2*at+1] = byte(group)
	}
	return netip.AddrFrom16(bytes)
}

func (a hostAddress) sockaddr() syscall.Sockaddr {
	if a.family == hostIPv4 {
		return &syscall.SockaddrInet4{Port: int(a.port), Addr: a.ipv4}
	}
	return &syscall.SockaddrInet6{Port: int(a.port), Addr: a.ip().As16(), ZoneId: a.zone}
}

type addressMethod = func(self, second, family, a, b, c, d, e, f, g, h, i, j, k uint32, r *hostResult)

// pass calls a method whose last parameter is this address.
func (a hostAddress) pass(method addressMethod, self, second uint32, r *hostResult) {
	var w [10]uint32
	if a.family == hostIPv4 {
		for at, part := range a.ipv4 {
			w[at] = uint32(part)
		}
	} else {
		// The first word is the flow label.
		for at, group := range a.ipv6 {
			w[1+at] = uint32(group)
		}
		w[9] = a.zone
	}
	method(self, second, uint32(a.family), uint32(a.port), w[0], w[1], w[2], w[3], w[4], w[5], w[6], w[7], w[8], w[9], r)
}
