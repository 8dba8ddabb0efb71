// The sockets of this package, on wasi:sockets. They take the place of Go's simulated network.

package net

import (
	"context"
	"internal/poll"
	"os"
	"runtime"
	"syscall"
	"time"
)

// A netFD passes its calls on to the field of this name.
type fakeNetFD = hostSocket

// A hostSocket has the resources of a socket. Those that it lacks are 0.
type hostSocket struct {
	// pfd is that of the netFD. Its locks keep Close from dropping a resource that is in use.
	pfd    *poll.FD
	isTCP  bool
	handle uint32
	// second is the IPv6 socket of a listener for both families.
	second        uint32
	input, output uint32
	// permit is the number of bytes that the output of a connection accepts.
	permit     int
	isAccepted bool
}

type controlFunc = func(context.Context, string, string, syscall.RawConn) error

func newSocketFD(network string, family, sotype int) *netFD {
	fd := &netFD{net: network, family: family, sotype: sotype}
	fd.pfd.Sysfd = poll.NoPollables
	fd.fakeNetFD = &hostSocket{pfd: &fd.pfd, isTCP: sotype == syscall.SOCK_STREAM}
	return fd
}

func socket(ctx context.Context, network string, family, sotype, _ int, ipv6only bool, laddr, raddr sockaddr, control controlFunc) (*netFD, error) {
	if family == syscall.AF_UNIX || sotype == syscall.SOCK_RAW {
		return nil, os.NewSyscallError("socket", syscall.EPROTONOSUPPORT)
	}
	fd := newSocketFD(network, family, sotype)
	local, err := resolvedAddress(laddr, family)
	if err != nil {
		return nil, err
	}
	remote, err := resolvedAddress(raddr, family)
	if err != nil {
		return nil, err
	}
	if control != nil {
		if err := fd.control(ctx, laddr, raddr, control); err != nil {
			return nil, err
		}
	}
	// WASI's sockets have one family each.
	wantsBothFamilies := raddr == nil && family == syscall.AF_INET6 && !ipv6only && laddr.isWildcard()
	switch {
	case !fd.isTCP:
		err = fd.openUDP(local, remote, wantsBothFamilies)
	case remote != nil:
		err = fd.connectTCP(ctx, local, *remote)
	default:
		err = fd.listenTCP(local, wantsBothFamilies)
	}
	if err != nil {
		fd.Close()
		return nil, err
	}
	return fd, nil
}

// resolvedAddress returns nil if there is no address.
func resolvedAddress(address sockaddr, family int) (*hostAddress, error) {
	if address == nil {
		return nil, nil
	}
	resolved, err := address.sockaddr(family)
	if resolved == nil || err != nil {
		return nil, err
	}
	converted := toHostAddress(resolved)
	return &converted, nil
}

// control calls the Control function of a Dialer or a ListenConfig.
func (fd *netFD) control(ctx context.Context, laddr, raddr sockaddr, control controlFunc) error {
	network := fd.net[:3] + "4"
	if fd.family == syscall.AF_INET6 {
		network = fd.net[:3] + "6"
	}
	address := raddr
	if address == nil {
		address = laddr
	}
	return control(ctx, network, address.String(), newRawConn(fd))
}

func (fd *netFD) wildcard() hostAddress {
	if fd.family == syscall.AF_INET {
		return hostAddress{family: hostIPv4}
	}
	return hostAddress{family: hostIPv6}
}

// Only the probe for address families calls this, and only on other platforms.
func sysSocket(family, sotype, protocol int) (int, error) { return -1, syscall.ENOSYS }

var transfers uint

// retry repeats try while that returns EAGAIN. wait is RawRead or RawWrite of the socket's FD.
func retry(wait func(func(uintptr) bool) error, name string, try func() error) (err error) {
	// Goroutines are not preempted, and one with a fast peer never has to wait.
	if transfers++; transfers%64 == 0 {
		runtime.Gosched()
	}
	interrupted := wait(func(uintptr) bool {
		err = try()
		return err != syscall.EAGAIN
	})
	if interrupted != nil {
		return interrupted
	}
	return wrapSyscallError(name, err)
}

func (s *hostSocket) Read(buffer []byte) (count int, err error) {
	if s.isTCP {
		return s.readStream(buffer)
	}
	count, _, err = s.receive(buffer)
	return count, err
}

func (s *hostSocket) Write(bytes []byte) (int, error) {
	if s.isTCP {
		return s.writeStream(bytes)
	}
	return s.writeTo(bytes, nil)
}

func (s *hostSocket) Close() error {
	// This returns when no other goroutine uses the socket.
	if err := s.pfd.Close(); err != nil {
		return err
	}
	if s.isTCP {
		s.closeTCP()
	} else {
		s.closeUDP()
	}
	return nil
}

func dropIfOpen(drop func(uint32), handle uint32) {
	if handle != 0 {
		drop(handle)
	}
}

func (s *hostSocket) SetDeadline(t time.Time) error      { return s.pfd.SetDeadline(t) }
func (s *hostSocket) SetReadDeadline(t time.Time) error  { return s.pfd.SetReadDeadline(t) }
func (s *hostSocket) SetWriteDeadline(t time.Time) error { return s.pfd.SetWriteDeadline(t) }

func (s *hostSocket) dup() (*os.File, error) { return nil, syscall.ENOTSUP }

// callIfOpen makes a call that returns only an error, unless the socket is closed.
func (s *hostSocket) callIfOpen(name string, call func(*hostResult)) (err error) {
	if closed := s.pfd.RawControl(func(uintptr) { err = callForNothing(call) }); closed != nil {
		return closed
	}
	return wrapSyscallError(name, err)
}
