// What the package net does besides serving HTTP.

package main

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"syscall"
	"time"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func fetch(client *http.Client, url string) (string, error) {
	response, err := client.Get(url)
	if err != nil {
		return "", err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	return string(body), err
}

// pair returns the two ends of a connection.
func pair() (client, server *net.TCPConn) {
	listener := must(net.Listen("tcp", "127.0.0.1:0"))
	defer listener.Close()
	client = must(net.Dial("tcp", listener.Addr().String())).(*net.TCPConn)
	return client, must(listener.Accept()).(*net.TCPConn)
}

// Each check returns whether the package behaves as its documentation says.
var socketChecks = map[string]func() bool{
	"addresses": func() bool {
		client, server := pair()
		defer client.Close()
		defer server.Close()
		return client.LocalAddr().String() == server.RemoteAddr().String() && client.RemoteAddr().String() == server.LocalAddr().String()
	},
	"half close": func() bool {
		client, server := pair()
		defer client.Close()
		go func() {
			defer server.Close()
			server.Write(must(io.ReadAll(server)))
		}()
		client.Write(make([]byte, 1<<20))
		client.CloseWrite()
		return must(io.Copy(io.Discard, client)) == 1<<20
	},
	"read deadline": func() bool {
		client, server := pair()
		defer client.Close()
		defer server.Close()
		client.SetReadDeadline(time.Now().Add(20 * time.Millisecond))
		_, err := client.Read(make([]byte, 1))
		client.SetReadDeadline(time.Time{})
		server.Write([]byte("x"))
		return errors.Is(err, os.ErrDeadlineExceeded) && must(client.Read(make([]byte, 1))) == 1
	},
	"close of a stalled connection": func() bool {
		client, server := pair()
		defer server.Close()
		var written int
		var err error
		for chunk := make([]byte, 50_000); err == nil; {
			client.SetWriteDeadline(time.Now().Add(200 * time.Millisecond))
			var count int
			count, err = client.Write(chunk)
			written += count
		}
		client.Close()
		return errors.Is(err, os.ErrDeadlineExceeded) && must(io.Copy(io.Discard, server)) == int64(written)
	},
	"close during a read": func() bool {
		client, server := pair()
		defer server.Close()
		time.AfterFunc(20*time.Millisecond, func() { client.Close() })
		_, err := client.Read(make([]byte, 1))
		return errors.Is(err, net.ErrClosed) && errors.Is(client.Close(), net.ErrClosed)
	},
	"write to a closed peer": func() bool {
		client, server := pair()
		defer client.Close()
		server.Close()
		for {
			if _, err := client.Write([]byte("x")); err != nil {
				return errors.Is(err, syscall.EPIPE) || errors.Is(err, syscall.ECONNRESET)
			}
		}
	},
	"refused": func() bool {
		_, err := net.Dial("tcp", net.JoinHostPort(os.Getenv("MACHINE"), "1"))
		return errors.Is(err, syscall.ECONNREFUSED)
	},
	"port in use": func() bool {
		_, err := net.Listen("tcp", ":"+port)
		return errors.Is(err, syscall.EADDRINUSE)
	},
	"control": func() bool {
		veto := errors.New("veto")
		dialer := net.Dialer{Control: func(string, string, syscall.RawConn) error { return veto }}
		_, err := dialer.Dial("tcp", "127.0.0.1:"+port)
		return errors.Is(err, veto)
	},
	"unknown name": func() bool {
		_, err := net.Dial("tcp", "no..name:80")
		var failure *net.DNSError
		return errors.As(err, &failure) && failure.IsNotFound
	},
	"canceled dial": func() bool {
		ctx, cancel := context.WithCancel(context.Background())
		dialer := net.Dialer{Control: func(string, string, syscall.RawConn) error { cancel(); return nil }}
		// This address is in the scenario's own network, and nothing has it.
		_, err := dialer.DialContext(ctx, "tcp", "192.0.2.99:80")
		return errors.Is(err, context.Canceled)
	},
	"udp": func() bool {
		server := must(net.ListenPacket("udp", ":"+port))
		defer server.Close()
		client := must(net.Dial("udp", "localhost:"+port))
		defer client.Close()
		server.SetDeadline(time.Now().Add(30 * time.Second))
		client.SetDeadline(time.Now().Add(30 * time.Second))
		buffer := make([]byte, 10)
		client.Write([]byte("ping"))
		count, sender, _ := server.ReadFrom(buffer)
		server.WriteTo(append(buffer[:count], '!'), sender)
		return string(buffer[:must(client.Read(buffer))]) == "ping!"
	},
	"https with HTTP/2": func() bool {
		server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, r.Proto) }))
		server.EnableHTTP2 = true
		server.StartTLS()
		defer server.Close()
		_, err := fetch(http.DefaultClient, server.URL)
		return errors.As(err, new(x509.UnknownAuthorityError)) && must(fetch(server.Client(), server.URL)) == "HTTP/2.0"
	},
}

func addSockets() {
	respond("/sockets", func(*http.Request) (any, error) {
		for name, check := range socketChecks {
			if !check() {
				return nil, errors.New("failed: " + name)
			}
		}
		return len(socketChecks), nil
	})
	respond("/dial", func(r *http.Request) (any, error) {
		connection, err := net.DialTimeout("tcp", r.FormValue("address"), 5*time.Second)
		if err != nil {
			return nil, err
		}
		return "connected", connection.Close()
	})
}
