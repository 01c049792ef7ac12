package directory

import (
	"context"
	"errors"
	"fmt"
	"net"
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
func (m *Member) findServer(ctx context.Context, s *Service, record string) (endpoint, error) {
	candidates := s.endpoints()
	if len(candidates) == 0 {
		name := record + "." + s.Domain
		records, err := lookUp(ctx, m.nameServers, name, func(ctx context.Context, r *net.Resolver) ([]*net.SRV, error) {
			_, records, err := r.LookupSRV(ctx, "", "", name+".")
			return records, err
		})
		if err != nil {
			return endpoint{}, err
		}
		for _, record := range records {
			if host := strings.ToLower(strings.TrimSuffix(record.Target, ".")); isHostName(host) && len(candidates) < maxServers {
				candidates = append(candidates, endpoint{host: host, port: strconv.Itoa(int(record.Port))})
			}
		}
		if len(candidates) == 0 {
			return endpoint{}, failf(cairn.ErrUnavailable, "DNS: %s names no server", name)
		}
	}
	nameServers := m.nameServers
	return firstSuccess(ctx, candidates, func(ctx context.Context, e endpoint) (endpoint, error) { return e, connect(ctx, nameServers, e) })
}

func connect(ctx context.Context, nameServers []string, e endpoint) (err error) {
	addresses := []string{e.host}
	if !isAddress(e.host) {
		addresses, err = lookUp(ctx, nameServers, e.host, func(ctx context.Context, r *net.Resolver) ([]string, error) { return r.LookupHost(ctx, e.host+".") })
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
			return result, failf(cairn.ErrUnavailable, "DNS server %s does not know %s", server, name)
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
