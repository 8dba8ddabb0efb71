// The functions of WASI that this package calls. A number stands for a resource, and the parameters from family to k for
// a socket address.

package net

import "unsafe"

//go:wasmimport wasi:sockets/instance-network@0.2.12 instance-network
func hostNetwork() uint32

//go:wasmimport wasi:sockets/ip-name-lookup@0.2.12 resolve-addresses
func resolveAddresses(network uint32, name string, r *hostResult)

//go:wasmimport wasi:sockets/ip-name-lookup@0.2.12 [method]resolve-address-stream.resolve-next-address
func resolutionNext(self uint32, r *hostResult)

//go:wasmimport wasi:sockets/ip-name-lookup@0.2.12 [method]resolve-address-stream.subscribe
func resolutionSubscribe(self uint32) uint32

//go:wasmimport wasi:sockets/ip-name-lookup@0.2.12 [resource-drop]resolve-address-stream
func dropResolution(self uint32)

//go:wasmimport wasi:sockets/tcp-create-socket@0.2.12 create-tcp-socket
func tcpCreate(family uint32, r *hostResult)

//go:wasmimport wasi:sockets/tcp@0.2.12 [method]tcp-socket.start-bind
func tcpStartBind(self, network, family, a, b, c, d, e, f, g, h, i, j, k uint32, r *hostResult)

//go:wasmimport wasi:sockets/tcp@0.2.12 [method]tcp-socket.finish-bind
func tcpFinishBind(self uint32, r *hostResult)

//go:wasmimport wasi:sockets/tcp@0.2.12 [method]tcp-socket.start-connect
func tcpStartConnect(self, network, family, a, b, c, d, e, f, g, h, i, j, k uint32, r *hostResult)

//go:wasmimport wasi:sockets/tcp@0.2.12 [method]tcp-socket.finish-connect
func tcpFinishConnect(self uint32, r *hostResult)

//go:wasmimport wasi:sockets/tcp@0.2.12 [method]tcp-socket.start-listen
func tcpStartListen(self uint32, r *hostResult)

//go:wasmimport wasi:sockets/tcp@0.2.12 [method]tcp-socket.finish-listen
func tcpFinishListen(self uint32, r *hostResult)

//go:wasmimport wasi:sockets/tcp@0.2.12 [method]tcp-socket.accept
func tcpAccept(self uint32, r *hostResult)

//go:wasmimport wasi:sockets/tcp@0.2.12 [method]tcp-socket.local-address
func tcpLocalAddress(self uint32, r *hostResult)

//go:wasmimport wasi:sockets/tcp@0.2.12 [method]tcp-socket.remote-address
func tcpRemoteAddress(self uint32, r *hostResult)

//go:wasmimport wasi:sockets/tcp@0.2.12 [method]tcp-socket.set-listen-backlog-size
func tcpSetBacklog(self uint32, value uint64, r *hostResult)

//go:wasmimport wasi:sockets/tcp@0.2.12 [method]tcp-socket.set-keep-alive-enabled
func tcpSetKeepAlive(self uint32, value bool, r *hostResult)

//go:wasmimport wasi:sockets/tcp@0.2.12 [method]tcp-socket.set-keep-alive-idle-time
func tcpSetKeepAliveIdle(self uint32, nanoseconds uint64, r *hostResult)

//go:wasmimport wasi:sockets/tcp@0.2.12 [method]tcp-socket.set-keep-alive-interval
func tcpSetKeepAliveInterval(self uint32, nanoseconds uint64, r *hostResult)

//go:wasmimport wasi:sockets/tcp@0.2.12 [method]tcp-socket.set-keep-alive-count
func tcpSetKeepAliveCount(self, value uint32, r *hostResult)

//go:wasmimport wasi:sockets/tcp@0.2.12 [method]tcp-socket.set-receive-buffer-size
func tcpSetReceiveBuffer(self uint32, value uint64, r *hostResult)

//go:wasmimport wasi:sockets/tcp@0.2.12 [method]tcp-socket.set-send-buffer-size
func tcpSetSendBuffer(self uint32, value uint64, r *hostResult)

//go:wasmimport wasi:sockets/tcp@0.2.12 [method]tcp-socket.subscribe
func tcpSubscribe(self uint32) uint32

//go:wasmimport wasi:sockets/tcp@0.2.12 [method]tcp-socket.shutdown
func tcpShutdown(self, directions uint32, r *hostResult)

//go:wasmimport wasi:sockets/tcp@0.2.12 [resource-drop]tcp-socket
func dropTCP(self uint32)

//go:wasmimport wasi:io/streams@0.2.12 [method]input-stream.read
func inputRead(self uint32, length uint64, r *hostResult)

//go:wasmimport wasi:io/streams@0.2.12 [method]input-stream.subscribe
func inputSubscribe(self uint32) uint32

//go:wasmimport wasi:io/streams@0.2.12 [resource-drop]input-stream
func dropInput(self uint32)

//go:wasmimport wasi:io/streams@0.2.12 [method]output-stream.check-write
func outputCheckWrite(self uint32, r *hostResult)

//go:wasmimport wasi:io/streams@0.2.12 [method]output-stream.write
func outputWrite(self uint32, bytes *byte, length uint32, r *hostResult)

//go:wasmimport wasi:io/streams@0.2.12 [method]output-stream.subscribe
func outputSubscribe(self uint32) uint32

//go:wasmimport wasi:io/streams@0.2.12 [resource-drop]output-stream
func dropOutput(self uint32)

//go:wasmimport wasi:io/error@0.2.12 [method]error.to-debug-string
func errorString(self uint32, r *hostResult)

//go:wasmimport wasi:io/error@0.2.12 [resource-drop]error
func dropError(self uint32)

//go:wasmimport wasi:sockets/udp-create-socket@0.2.12 create-udp-socket
func udpCreate(family uint32, r *hostResult)

//go:wasmimport wasi:sockets/udp@0.2.12 [method]udp-socket.start-bind
func udpStartBind(self, network, family, a, b, c, d, e, f, g, h, i, j, k uint32, r *hostResult)

//go:wasmimport wasi:sockets/udp@0.2.12 [method]udp-socket.finish-bind
func udpFinishBind(self uint32, r *hostResult)

//go:wasmimport wasi:sockets/udp@0.2.12 [method]udp-socket.stream
func udpStream(self, hasRemote, family, a, b, c, d, e, f, g, h, i, j, k uint32, r *hostResult)

//go:wasmimport wasi:sockets/udp@0.2.12 [method]udp-socket.local-address
func udpLocalAddress(self uint32, r *hostResult)

//go:wasmimport wasi:sockets/udp@0.2.12 [method]udp-socket.set-receive-buffer-size
func udpSetReceiveBuffer(self uint32, value uint64, r *hostResult)

//go:wasmimport wasi:sockets/udp@0.2.12 [method]udp-socket.set-send-buffer-size
func udpSetSendBuffer(self uint32, value uint64, r *hostResult)

//go:wasmimport wasi:sockets/udp@0.2.12 [resource-drop]udp-socket
func dropUDP(self uint32)

//go:wasmimport wasi:sockets/udp@0.2.12 [method]incoming-datagram-stream.receive
func incomingReceive(self uint32, count uint64, r *hostResult)

//go:wasmimport wasi:sockets/udp@0.2.12 [method]incoming-datagram-stream.subscribe
func incomingSubscribe(self uint32) uint32

//go:wasmimport wasi:sockets/udp@0.2.12 [resource-drop]incoming-datagram-stream
func dropIncoming(self uint32)

//go:wasmimport wasi:sockets/udp@0.2.12 [method]outgoing-datagram-stream.check-send
func outgoingCheckSend(self uint32, r *hostResult)

//go:wasmimport wasi:sockets/udp@0.2.12 [method]outgoing-datagram-stream.send
func outgoingSend(self uint32, datagrams unsafe.Pointer, count uint32, r *hostResult)

//go:wasmimport wasi:sockets/udp@0.2.12 [method]outgoing-datagram-stream.subscribe
func outgoingSubscribe(self uint32) uint32

//go:wasmimport wasi:sockets/udp@0.2.12 [resource-drop]outgoing-datagram-stream
func dropOutgoing(self uint32)
