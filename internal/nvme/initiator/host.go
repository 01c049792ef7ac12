package initiator

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/nvme/wire"
)

const (
	// retryInterval is how often a Host tries all paths while none is accessible.
	retryInterval = 20 * time.Millisecond
	// connectTimeout keeps a silent node from delaying the other paths for long.
	connectTimeout = 2 * time.Second
)

// Host uses whichever path to a volume is accessible. It is not safe for concurrent use.
type Host struct {
	config  Config
	portals []string
	paths   map[string]*Controller
}

// NewHost returns a host that has not connected yet. It ignores config.Dial.
func NewHost(config Config, portals []string) *Host {
	return &Host{config: config, portals: slices.Clone(portals), paths: make(map[string]*Controller)}
}

// Do repeats a request until a path has executed it, the host is rejected, or ctx is done.
func (h *Host) Do(ctx context.Context, request func(*Controller) error) error {
	for {
		var failures []error
		for i, portal := range h.portals {
			err := h.try(ctx, portal, request)
			if status, _ := errors.AsType[wire.Status](err); err == nil || status&wire.DoNotRetry != 0 || errors.Is(err, cairn.ErrDenied) {
				h.portals[0], h.portals[i] = portal, h.portals[0]
				return err
			}
			failures = append(failures, fmt.Errorf("portal %s: %w", portal, err))
		}
		select {
		case <-time.After(retryInterval):
		case <-ctx.Done():
			return errors.Join(append(failures, ctx.Err())...)
		}
	}
}

// ConnectAll connects the paths that are missing or broken. Do connects only those that it needs.
func (h *Host) ConnectAll(ctx context.Context) error {
	var failures []error
	for _, portal := range h.portals {
		ping := func(c *Controller) error { return c.Ping(ctx) }
		if h.try(ctx, portal, ping) != nil {
			failures = append(failures, h.try(ctx, portal, ping))
		}
	}
	return errors.Join(failures...)
}

func (h *Host) try(ctx context.Context, portal string, request func(*Controller) error) error {
	if h.paths[portal] == nil {
		config := h.config
		config.Dial = func(ctx context.Context) (net.Conn, error) { return new(net.Dialer).DialContext(ctx, "tcp", portal) }
		connecting, cancel := context.WithTimeout(ctx, connectTimeout)
		defer cancel()
		c, err := Connect(connecting, config)
		if err != nil {
			return err
		}
		h.paths[portal] = c
	}
	err := request(h.paths[portal])
	if _, isAnswered := errors.AsType[wire.Status](err); err != nil && !isAnswered {
		h.paths[portal].Close()
		delete(h.paths, portal)
	}
	return err
}

// Close closes all paths, without a flush.
func (h *Host) Close() {
	for _, c := range h.paths {
		c.Close()
	}
	clear(h.paths)
}
