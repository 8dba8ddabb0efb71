// The node's resolver takes the place of the C library's, which the rest of the package calls by these names.

package net

import (
	"context"
	"syscall"
	"unicode/utf8"
)

const cgoAvailable = true

func init() {
	systemConf().preferCgo = true
}

func cgoLookupIP(ctx context.Context, network, name string) ([]IPAddr, error) {
	all, err := resolve(ctx, name)
	var addresses []IPAddr
	version := ipVersion(network)
	for _, ip := range all {
		if version == 0 || (version == '4') == (len(ip) == IPv4len) {
			addresses = append(addresses, IPAddr{IP: ip})
		}
	}
	if err == syscall.EINVAL || err == nil && len(addresses) == 0 {
		err = errNoSuchHost
	}
	if err != nil {
		return nil, newDNSError(err, name, "")
	}
	return addresses, nil
}

func resolve(ctx context.Context, name string) (ips []IP, err error) {
	// The host would trap.
	if !utf8.ValidString(name) {
		return nil, syscall.EINVAL
	}
	network := podNetwork()
	resolution, err := callFor[uint32](func(r *hostResult) { resolveAddresses(network, name, r) })
	if err != nil {
		return nil, err
	}
	defer dropResolution(resolution)
	err = await(ctx, resolutionSubscribe(resolution), func() (err error) {
		syscall.CallHost(func(r *hostResult) {
			for {
				resolutionNext(resolution, r)
				if err = hostError(r, 2); err != nil || r.Tag(2) == 0 {
					return
				}
				address := hostAddress{family: r.Tag(4), ipv4: *(*[4]byte)(r.At(6)), ipv6: *(*[8]uint16)(r.At(6))}
				ips = append(ips, address.ip().AsSlice())
			}
		})
		return err
	})
	return ips, err
}

func cgoLookupHost(ctx context.Context, name string) (hosts []string, err error) {
	addresses, err := cgoLookupIP(ctx, "ip", name)
	for _, address := range addresses {
		hosts = append(hosts, address.String())
	}
	return hosts, err
}

// WASI resolves only addresses. For the rest, Go's own resolver asks the servers of /etc/resolv.conf.

func cgoLookupPort(_ context.Context, network, service string) (int, error) {
	return goLookupPort(network, service)
}

func cgoLookupPTR(ctx context.Context, address string) ([]string, error) {
	return DefaultResolver.goLookupPTR(ctx, address, hostLookupFilesDNS, getSystemDNSConfig())
}
