package directory

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
)

// probeTimeout limits each DNS query and connection attempt of findServer.
const probeTimeout = 4 * time.Second

// findServer returns the first server of the service that accepts a connection. If the service
// lists none, the SRV record does. The tools take minutes to fail in a broken network, and then do
// not tell DNS from the directory.
func (m *Member) findServer(ctx context.Context, s *Service) (endpoint, error) {
	candidates := s.endpoints()
	if len(candidates) == 0 {
		records, err := lookUpServers(ctx, m.nameServers, s)
		if err != nil {
			return endpoint{}, err
		}
		for _, record := range records {
			if host := strings.ToLower(strings.TrimSuffix(record.Target, ".")); isHostName(host) && len(candidates) < maxServers {
				candidates = append(candidates, endpoint{host: host, port: strconv.Itoa(int(record.Port))})
			}
		}
		if len(candidates) == 0 {
			return endpoint{}, failf(cairn.ErrUnavailable, "DNS: %s names no server", s.recordName())
		}
	}
	nameServers := m.nameServers
	return firstSuccess(ctx, candidates, func(ctx context.Context, e endpoint) (endpoint, error) { return e, connect(ctx, nameServers, e) })
}

func connect(ctx context.Context, nameServers []string, e endpoint) (err error) {
	addresses := []string{e.host}
	if !isAddress(e.host) {
		addresses, err = lookUpHost(ctx, nameServers, e.host)
		if err != nil {
			return err
		}
	}
	_, err = firstSuccess(ctx, addresses[:min(len(addresses), maxServers)], func(ctx context.Context, address string) (struct{}, error) {
		conn, err := (&net.Dialer{Timeout: probeTimeout}).DialContext(ctx, "tcp", net.JoinHostPort(address, e.port))
		if err != nil {
			return struct{}{}, failf(cairn.ErrUnavailable, "server %s is unreachable: %v", e.address(), rootCause(err))
		}
		return struct{}{}, conn.Close()
	})
	return err
}

// orderNameServers puts first a name server that knows the first service that needs DNS. The tools
// ask the next name server only if one does not answer, but not if it does not know a name.
func (w services) orderNameServers(ctx context.Context) []string {
	list, all := w.nameServers(), w.all()
	i := slices.IndexFunc(all, (*Service).needsDNS)
	if len(list) < 2 || i < 0 {
		return list
	}
	s := all[i]
	named := slices.DeleteFunc(s.endpoints(), func(e endpoint) bool { return isAddress(e.host) })
	best, err := firstSuccess(ctx, list, func(ctx context.Context, server string) (_ string, err error) {
		if len(named) > 0 {
			_, err = lookUpHost(ctx, []string{server}, named[0].host)
		} else {
			_, err = lookUpServers(ctx, []string{server}, s)
		}
		return server, err
	})
	if err != nil {
		return list // findServer reports the cause.
	}
	return append([]string{best}, slices.DeleteFunc(list, func(server string) bool { return server == best })...)
}

// recordName returns the name of the SRV record that lists the service's servers.
func (s *Service) recordName() string {
	return map[cairn.SecurityServiceKind]string{
		cairn.SecurityActiveDirectory: "_ldap._tcp.dc._msdcs.", cairn.SecurityKerberos: "_kerberos._udp.", cairn.SecurityLDAP: "_ldap._tcp.",
	}[s.Kind] + s.Domain
}

func lookUpServers(ctx context.Context, nameServers []string, s *Service) ([]*net.SRV, error) {
	return lookUp(ctx, nameServers, s.recordName(), func(ctx context.Context, r *net.Resolver) ([]*net.SRV, error) {
		_, records, err := r.LookupSRV(ctx, "", "", s.recordName()+".")
		return records, err
	})
}

func lookUpHost(ctx context.Context, nameServers []string, host string) ([]string, error) {
	return lookUp(ctx, nameServers, host, func(ctx context.Context, r *net.Resolver) ([]string, error) { return r.LookupHost(ctx, host+".") })
}

// unknownNameError is the response of a name server that has no record of a name.
type unknownNameError struct{ error }

func (e unknownNameError) Unwrap() error { return e.error }

// lookUp sends a query to all name servers. Go's default resolver would notice a new resolv.conf
// only after some seconds.
func lookUp[T any](ctx context.Context, nameServers []string, name string, query func(context.Context, *net.Resolver) (T, error)) (T, error) {
	return firstSuccess(ctx, nameServers, func(ctx context.Context, server string) (T, error) {
		ctx, cancel := context.WithTimeout(ctx, probeTimeout)
		defer cancel()
		result, err := query(ctx, &net.Resolver{PreferGo: true, Dial: func(ctx context.Context, network, _ string) (net.Conn, error) {
			return (&net.Dialer{}).DialContext(ctx, network, net.JoinHostPort(server, "53"))
		}})
		if failure, ok := errors.AsType[*net.DNSError](err); ok && failure.IsNotFound {
			return result, unknownNameError{failf(cairn.ErrUnavailable, "DNS server %s does not know %s", server, name)}
		} else if err != nil {
			return result, failf(cairn.ErrUnavailable, "DNS server %s does not answer for %s: %v", server, name, rootCause(err))
		}
		return result, nil
	})
}

// firstSuccess tries all candidates concurrently. It returns the result of the first in the list
// that succeeds, or else the error of the first.
func firstSuccess[C, T any](ctx context.Context, candidates []C, try func(context.Context, C) (T, error)) (T, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	type result struct {
		value T
		err   error
	}
	results := make([]chan result, len(candidates))
	for i, candidate := range candidates {
		results[i] = make(chan result, 1)
		go func() {
			value, err := try(ctx, candidate)
			results[i] <- result{value, err}
		}()
	}
	first := result{err: errors.New("no address to try")}
	for i := range results {
		r := <-results[i]
		if r.err == nil {
			return r.value, nil
		} else if i == 0 {
			first = r
		}
	}
	return first.value, first.err
}

// rootCause returns the last part of a network error, without the addresses before it.
func rootCause(err error) string {
	text := fmt.Sprint(err)
	return strings.TrimSpace(text[strings.LastIndex(text, ": ")+1:])
}
