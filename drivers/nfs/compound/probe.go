package compound

import (
	"context"
	"encoding/binary"
	"fmt"
	"net"
	"net/url"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
)

const (
	opGetAttr, opLookup, opPutRootFH = 9, 15, 24

	attrType      = 1 // bit number of the file type in an attribute bitmap
	typeDirectory = 2

	defaultPort = "2049"
	retryDelay  = 50 * time.Millisecond // delay before a retry that the server requested
)

// Walk returns the operations that look up a path from the server's root.
func Walk(path ...string) []*Args {
	ops := []*Args{Op(opPutRootFH)}
	for _, name := range path {
		ops = append(ops, Op(opLookup).Opaque(name))
	}
	return ops
}

// Probe returns nil if the server lets this machine look up the directory at location. Read
// permission is not required. location is host:/path or nfs://host:port/path, where host is an IP
// address. Probe returns cairn.ErrInvalid for any other form, and cairn.ErrUnavailable if the
// server does not respond or the lookup fails.
func Probe(ctx context.Context, location string) error {
	address, path, err := parseLocation(location)
	if err != nil {
		return fmt.Errorf("%s: %w: %w", location, cairn.ErrInvalid, err)
	}
	conn, err := Dial(ctx, address)
	if err != nil {
		return fmt.Errorf("%s: %w: %w", location, cairn.ErrUnavailable, err)
	}
	defer conn.Close()
	for {
		attributes, status, err := conn.Call(ctx, append(Walk(path...), Op(opGetAttr).U32(1).U32(1<<attrType))...)
		switch {
		case err != nil:
			return fmt.Errorf("%s: %w: %w", location, cairn.ErrUnavailable, err)
		case status == Delay:
			if err := sleepBeforeRetry(ctx); err != nil {
				return fmt.Errorf("%s: the server still returns NFS4ERR_DELAY: %w: %w", location, cairn.ErrUnavailable, err)
			}
		case status != OK:
			return fmt.Errorf("%s: lookup failed with NFSv4 status %d: %w", location, status, cairn.ErrUnavailable)
		case !isDirectory(attributes):
			return fmt.Errorf("%s: is not a directory (attributes %x): %w", location, attributes, cairn.ErrUnavailable)
		default:
			return nil
		}
	}
}

func sleepBeforeRetry(ctx context.Context) error {
	timer := time.NewTimer(retryDelay)
	defer timer.Stop()
	select {
	case <-timer.C:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// isDirectory reports whether a GETATTR result, a bitmap followed by only the type attribute,
// describes a directory.
func isDirectory(attributes []byte) bool {
	if len(attributes) < 4 {
		return false
	}
	words := binary.BigEndian.Uint32(attributes)
	rest := attributes[4:]
	if words == 0 || uint64(len(rest)) < 4*uint64(words)+8 {
		return false
	}
	rest = rest[4*words+4:]
	return binary.BigEndian.Uint32(rest) == typeDirectory
}

// parseLocation splits a location into the server's address and the path components.
func parseLocation(location string) (address string, path []string, err error) {
	host, port, dir := "", defaultPort, ""
	if strings.HasPrefix(location, "nfs://") {
		u, err := url.Parse(location)
		if err != nil {
			return "", nil, err
		}
		host, dir = u.Hostname(), u.Path
		if u.Port() != "" {
			port = u.Port()
		}
	} else {
		host, dir, _ = strings.Cut(location, ":/")
		host = strings.TrimSuffix(strings.TrimPrefix(host, "["), "]")
	}
	if net.ParseIP(host) == nil {
		return "", nil, fmt.Errorf("%q is not an IP address", host)
	}
	for name := range strings.SplitSeq(dir, "/") {
		if name != "" {
			path = append(path, name)
		}
	}
	return net.JoinHostPort(host, port), path, nil
}
