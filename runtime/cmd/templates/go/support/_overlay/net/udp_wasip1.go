// UDP sockets. WASI has no control messages.

package net

import (
	"errors"
	"os"
	"runtime"
	"syscall"
	"unsafe"
)

type incomingDatagram struct {
	data   syscall.HostList
	sender hostAddress
}

type outgoingDatagram struct {
	data        syscall.HostList
	hasReceiver bool
	receiver    hostAddress
}

// openUDP takes IPv4 in the place of both families, unless the pod has only IPv6.
func (fd *netFD) openUDP(wanted, remote *hostAddress, wantsBothFamilies bool) (err error) {
	local := fd.wildcard()
	if wanted != nil {
		local = *wanted
	}
	if wantsBothFamilies {
		local.family = hostIPv4
	}
	err = fd.bindUDP(local)
	if wantsBothFamilies && errors.Is(err, syscall.EADDRNOTAVAIL) {
		dropIfOpen(dropUDP, fd.handle)
		local.family = hostIPv6
		err = fd.bindUDP(local)
	}
	if err != nil {
		return err
	}
	if local.family == hostIPv4 {
		fd.family = syscall.AF_INET
	}
	streams, err := callFor[[2]uint32](func(r *hostResult) {
		if remote == nil {
			hostAddress{}.pass(udpStream, fd.handle, 0, r)
		} else {
			remote.pass(udpStream, fd.handle, 1, r)
		}
	})
	if err != nil {
		return os.NewSyscallError("connect", err)
	}
	fd.input, fd.output = streams[0], streams[1]
	fd.pfd.InitPollables(incomingSubscribe(fd.input), outgoingSubscribe(fd.output))
	bound, err := callFor[hostAddress](func(r *hostResult) { udpLocalAddress(fd.handle, r) })
	fd.setAddr(sockaddrToUDP(bound.sockaddr()), nil)
	if remote != nil {
		fd.isConnected = true
		fd.raddr = sockaddrToUDP(remote.sockaddr())
	}
	return os.NewSyscallError("getsockname", err)
}

func (s *hostSocket) bindUDP(local hostAddress) (err error) {
	if s.handle, err = callFor[uint32](func(r *hostResult) { udpCreate(uint32(local.family), r) }); err != nil {
		return os.NewSyscallError("socket", err)
	}
	network := podNetwork()
	err = callForNothing(func(r *hostResult) { local.pass(udpStartBind, s.handle, network, r) })
	if err == nil {
		err = callForNothing(func(r *hostResult) { udpFinishBind(s.handle, r) })
	}
	return os.NewSyscallError("bind", err)
}

func (s *hostSocket) closeUDP() {
	dropIfOpen(dropIncoming, s.input)
	dropIfOpen(dropOutgoing, s.output)
	dropIfOpen(dropUDP, s.handle)
}

// receive cuts off a datagram that is longer than the buffer.
func (s *hostSocket) receive(buffer []byte) (count int, sender syscall.Sockaddr, err error) {
	err = retry(s.pfd.RawRead, "recvfrom", func() (err error) {
		syscall.CallHost(func(r *hostResult) {
			incomingReceive(s.input, 1, r)
			if err = hostError(r, 4); err != nil {
				return
			}
			datagrams := syscall.HostElements[incomingDatagram](r.List(4))
			if len(datagrams) == 0 {
				err = syscall.EAGAIN
				return
			}
			count = copy(buffer, syscall.HostElements[byte](datagrams[0].data))
			sender = datagrams[0].sender.sockaddr()
		})
		return err
	})
	return count, sender, err
}

// writeTo sends to the connected peer if the receiver is nil.
func (s *hostSocket) writeTo(bytes []byte, receiver syscall.Sockaddr) (int, error) {
	// A stack may move, so the bytes must be on the heap before their address is taken.
	var pinner runtime.Pinner
	defer pinner.Unpin()
	if len(bytes) > 0 {
		pinner.Pin(&bytes[0])
	}
	datagram := outgoingDatagram{syscall.HostListOf(bytes), receiver != nil, toHostAddress(receiver)}
	// Both calls return the number of datagrams that the host accepts.
	accepted := func(r *hostResult) error {
		if r.Tag(0) == 0 && r.Word(8) == 0 {
			return syscall.EAGAIN
		}
		return hostError(r, 8)
	}
	err := retry(s.pfd.RawWrite, "sendto", func() (err error) {
		syscall.CallHost(func(r *hostResult) {
			outgoingCheckSend(s.output, r)
			if err = accepted(r); err == nil {
				outgoingSend(s.output, unsafe.Pointer(&datagram), 1, r)
				err = accepted(r)
			}
		})
		return err
	})
	if err != nil {
		return 0, err
	}
	return len(bytes), nil
}

func receiveInto[T any](s *hostSocket, buffer []byte, sender *T) (int, error) {
	count, address, err := s.receive(buffer)
	if err == nil {
		*sender = *address.(*T)
	}
	return count, err
}

// The rest of the package calls the two functions above in these forms.

func (s *hostSocket) readFrom(buffer []byte) (int, syscall.Sockaddr, error) { return s.receive(buffer) }

func (s *hostSocket) readFromInet4(buffer []byte, sender *syscall.SockaddrInet4) (int, error) {
	return receiveInto(s, buffer, sender)
}

func (s *hostSocket) readFromInet6(buffer []byte, sender *syscall.SockaddrInet6) (int, error) {
	return receiveInto(s, buffer, sender)
}

func (s *hostSocket) readMsg(buffer, _ []byte, _ int) (int, int, int, syscall.Sockaddr, error) {
	count, sender, err := s.receive(buffer)
	return count, 0, 0, sender, err
}

func (s *hostSocket) readMsgInet4(buffer, _ []byte, _ int, sender *syscall.SockaddrInet4) (int, int, int, error) {
	count, err := receiveInto(s, buffer, sender)
	return count, 0, 0, err
}

func (s *hostSocket) readMsgInet6(buffer, _ []byte, _ int, sender *syscall.SockaddrInet6) (int, int, int, error) {
	count, err := receiveInto(s, buffer, sender)
	return count, 0, 0, err
}

func (s *hostSocket) writeToInet4(bytes []byte, receiver *syscall.SockaddrInet4) (int, error) {
	return s.writeTo(bytes, receiver)
}

func (s *hostSocket) writeToInet6(bytes []byte, receiver *syscall.SockaddrInet6) (int, error) {
	return s.writeTo(bytes, receiver)
}

func (s *hostSocket) writeMsg(bytes, control []byte, receiver syscall.Sockaddr) (int, int, error) {
	if len(control) > 0 {
		return 0, 0, os.NewSyscallError("sendmsg", syscall.ENOTSUP)
	}
	count, err := s.writeTo(bytes, receiver)
	return count, 0, err
}

func (s *hostSocket) writeMsgInet4(bytes, control []byte, receiver *syscall.SockaddrInet4) (int, int, error) {
	if receiver == nil {
		return s.writeMsg(bytes, control, nil)
	}
	return s.writeMsg(bytes, control, receiver)
}

func (s *hostSocket) writeMsgInet6(bytes, control []byte, receiver *syscall.SockaddrInet6) (int, int, error) {
	if receiver == nil {
		return s.writeMsg(bytes, control, nil)
	}
	return s.writeMsg(bytes, control, receiver)
}
