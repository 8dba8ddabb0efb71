// TCP listeners and connections.

package net

import (
	"context"
	"errors"
	"internal/stringslite"
	"io"
	"os"
	"syscall"
)

const (
	// The most bytes of one read.
	maxRead = 64 << 10
	// The default of Linux, which lowers it to the machine's limit.
	tcpBacklog = 4096
)

// The cases of WASI's directions of a shutdown.
const (
	shutdownReceive = iota
	shutdownSend
	shutdownBoth
)

func newTCP(family uint8) (uint32, error) {
	handle, err := callFor[uint32](func(r *hostResult) { tcpCreate(uint32(family), r) })
	return handle, os.NewSyscallError("socket", err)
}

// The node finishes a bind and a listen at once.
func bindTCP(handle uint32, local hostAddress) error {
	network := podNetwork()
	err := callForNothing(func(r *hostResult) { local.pass(tcpStartBind, handle, network, r) })
	if err == nil {
		err = callForNothing(func(r *hostResult) { tcpFinishBind(handle, r) })
	}
	return os.NewSyscallError("bind", err)
}

// newListener returns a listening socket, and sets the port of the address if that is 0.
func newListener(local *hostAddress) (handle uint32, err error) {
	if handle, err = newTCP(local.family); err != nil {
		return 0, err
	}
	if err = bindTCP(handle, *local); err != nil {
		dropTCP(handle)
		return 0, err
	}
	// A backlog is only a hint.
	_ = callForNothing(func(r *hostResult) { tcpSetBacklog(handle, tcpBacklog, r) })
	err = callForNothing(func(r *hostResult) { tcpStartListen(handle, r) })
	if err == nil {
		err = callForNothing(func(r *hostResult) { tcpFinishListen(handle, r) })
	}
	var bound hostAddress
	if err == nil {
		bound, err = callFor[hostAddress](func(r *hostResult) { tcpLocalAddress(handle, r) })
	}
	if err != nil {
		dropTCP(handle)
		return 0, os.NewSyscallError("listen", err)
	}
	local.port = bound.port
	return handle, nil
}

func (fd *netFD) listenTCP(wanted *hostAddress, wantsBothFamilies bool) (err error) {
	local := fd.wildcard()
	if wanted != nil {
		local = *wanted
	}
	if wantsBothFamilies {
		err = fd.listenOnBothFamilies(&local.port)
	} else {
		fd.handle, err = newListener(&local)
	}
	if err != nil {
		return err
	}
	if fd.second == 0 {
		fd.pfd.InitPollables(tcpSubscribe(fd.handle), 0)
	} else {
		fd.pfd.InitEitherPollable(tcpSubscribe(fd.handle), tcpSubscribe(fd.second))
	}
	fd.setAddr(sockaddrToTCP(local.sockaddr()), nil)
	return nil
}

// listenOnBothFamilies leaves out a family that the pod or the machine lacks.
func (s *hostSocket) listenOnBothFamilies(port *uint16) error {
	var failure error
	for _, family := range [...]uint8{hostIPv4, hostIPv6} {
		local := hostAddress{family: family, port: *port}
		handle, err := newListener(&local)
		switch {
		case errors.Is(err, syscall.EADDRNOTAVAIL), errors.Is(err, syscall.ENOTSUP):
			failure = err
		case err != nil:
			return err
		case s.handle == 0:
			s.handle = handle
			*port = local.port
		default:
			s.second = handle
		}
	}
	if s.handle == 0 {
		return failure
	}
	return nil
}

func (s *hostSocket) accept(Addr) (fd *netFD, err error) {
	err = retry(s.pfd.RawRead, "accept", func() error {
		if s.second == 0 {
			fd, err = acceptFrom(s.handle)
			return err
		}
		// The two families take turns.
		s.handle, s.second = s.second, s.handle
		if fd, err = acceptFrom(s.handle); err == syscall.EAGAIN {
			fd, err = acceptFrom(s.second)
		}
		return err
	})
	return fd, err
}

// acceptFrom returns EAGAIN also for a connection that its client has already given up.
func acceptFrom(listener uint32) (*netFD, error) {
	accepted, err := callFor[[3]uint32](func(r *hostResult) { tcpAccept(listener, r) })
	if err == syscall.ECONNABORTED {
		return nil, syscall.EAGAIN
	}
	if err != nil {
		return nil, err
	}
	fd := newSocketFD("tcp", syscall.AF_INET, syscall.SOCK_STREAM)
	fd.handle = accepted[0]
	fd.isAccepted = true
	if fd.establish(accepted[1], accepted[2]) != nil {
		fd.Close()
		return nil, syscall.EAGAIN
	}
	return fd, nil
}

func (fd *netFD) connectTCP(ctx context.Context, local *hostAddress, remote hostAddress) (err error) {
	if fd.handle, err = newTCP(remote.family); err != nil {
		return err
	}
	if local != nil {
		if err := bindTCP(fd.handle, *local); err != nil {
			return err
		}
	}
	network := podNetwork()
	err = callForNothing(func(r *hostResult) { remote.pass(tcpStartConnect, fd.handle, network, r) })
	var streams [2]uint32
	if err == nil {
		err = await(ctx, tcpSubscribe(fd.handle), func() (err error) {
			streams, err = callFor[[2]uint32](func(r *hostResult) { tcpFinishConnect(fd.handle, r) })
			return err
		})
	}
	if err == nil {
		err = fd.establish(streams[0], streams[1])
	}
	// The caller knows the address of a Service, and the host that of the pod behind it.
	fd.raddr = sockaddrToTCP(remote.sockaddr())
	return wrapSyscallError("connect", err)
}

// establish gives a connection its streams and addresses.
func (fd *netFD) establish(input, output uint32) error {
	fd.input, fd.output = input, output
	fd.isConnected = true
	fd.pfd.InitPollables(inputSubscribe(input), outputSubscribe(output))
	local, err := callFor[hostAddress](func(r *hostResult) { tcpLocalAddress(fd.handle, r) })
	if err != nil {
		return err
	}
	if local.family == hostIPv6 {
		fd.family = syscall.AF_INET6
	}
	var remote hostAddress
	if fd.isAccepted {
		remote, err = callFor[hostAddress](func(r *hostResult) { tcpRemoteAddress(fd.handle, r) })
	}
	fd.setAddr(sockaddrToTCP(local.sockaddr()), sockaddrToTCP(remote.sockaddr()))
	return err
}

// streamError converts the error at an offset of a result. closed stands for the end of the stream.
func streamError(r *hostResult, offset int, closed error) error {
	if r.Tag(offset) == 1 {
		return closed
	}
	handle := r.Word(offset + 4)
	defer dropError(handle)
	errorString(handle, r)
	// WASI has only a message for these errors. The patterns lack their first letters, which may be of either case.
	message := r.List(0).String()
	switch {
	case stringslite.Index(message, "eset") >= 0:
		return syscall.ECONNRESET
	case stringslite.Index(message, "imeout") >= 0:
		return syscall.ETIMEDOUT
	}
	return errors.New(message)
}

func (s *hostSocket) readStream(buffer []byte) (count int, err error) {
	err = retry(s.pfd.RawRead, "read", func() (err error) {
		if len(buffer) == 0 {
			return nil
		}
		syscall.CallHost(func(r *hostResult) {
			inputRead(s.input, uint64(min(len(buffer), maxRead)), r)
			if r.Tag(0) != 0 {
				err = streamError(r, 4, io.EOF)
			} else if count = copy(buffer, syscall.HostElements[byte](r.List(4))); count == 0 {
				err = syscall.EAGAIN
			}
		})
		return err
	})
	return count, err
}

// renewPermit returns EAGAIN while the host still holds bytes that the kernel has not taken.
func (s *hostSocket) renewPermit() (err error) {
	syscall.CallHost(func(r *hostResult) {
		outputCheckWrite(s.output, r)
		if r.Tag(0) != 0 {
			err = streamError(r, 8, syscall.EPIPE)
		} else if s.permit = int(r.Word(8)); s.permit == 0 {
			err = syscall.EAGAIN
		}
	})
	return err
}

// writeStream returns when the kernel has the bytes, so that they are sent even if the program then exits.
func (s *hostSocket) writeStream(bytes []byte) (count int, err error) {
	err = retry(s.pfd.RawWrite, "write", func() (err error) {
		for err == nil {
			if s.permit == 0 {
				err = s.renewPermit()
				continue
			}
			length := min(len(bytes)-count, s.permit)
			if length == 0 {
				break
			}
			s.permit = 0
			syscall.CallHost(func(r *hostResult) {
				if outputWrite(s.output, &bytes[count], uint32(length), r); r.Tag(0) != 0 {
					err = streamError(r, 4, syscall.EPIPE)
				} else {
					count += length
				}
			})
		}
		return err
	})
	return count, err
}

func (s *hostSocket) closeRead() error {
	return s.callIfOpen("shutdown", func(r *hostResult) { tcpShutdown(s.handle, shutdownReceive, r) })
}

func (s *hostSocket) closeWrite() error {
	return s.callIfOpen("shutdown", func(r *hostResult) { tcpShutdown(s.handle, shutdownSend, r) })
}

func (s *hostSocket) closeTCP() {
	dropAll := func() {
		dropIfOpen(dropInput, s.input)
		dropIfOpen(dropOutput, s.output)
		dropIfOpen(dropTCP, s.handle)
		dropIfOpen(dropTCP, s.second)
	}
	if s.output == 0 {
		dropAll()
		return
	}
	// This fails if the peer has reset the connection, which is then closed already.
	_ = callForNothing(func(r *hostResult) { tcpShutdown(s.handle, shutdownBoth, r) })
	if s.renewPermit() != syscall.EAGAIN {
		dropAll()
		return
	}
	// A write was interrupted. To drop its stream now would stop the whole program until the peer reads on.
	go func() {
		_ = await(context.Background(), outputSubscribe(s.output), s.renewPermit)
		dropAll()
	}()
}
