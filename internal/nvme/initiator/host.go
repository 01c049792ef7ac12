package initiator

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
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

// Host uses whichever path to a volume is accessible. It is safe for concurrent use.
type Host struct {
	config Config

	mu    sync.Mutex
	paths []*hostPath // The one that has last executed a request is first.
}

type hostPath struct {
	portal string

	mu         sync.Mutex
	controller *Controller // nil while the path is not connected
}

// NewHost returns a host that has not connected yet. It ignores config.Dial.
func NewHost(config Config, portals []string) *Host {
	h := &Host{config: config}
	h.AddPortals(portals)
	return h
}

// AddPortals adds a path for each portal that has none.
func (h *Host) AddPortals(portals []string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, portal := range portals {
		if !slices.ContainsFunc(h.paths, func(p *hostPath) bool { return p.portal == portal }) {
			h.paths = append(h.paths, &hostPath{portal: portal})
		}
	}
}

func (h *Host) listPaths() []*hostPath {
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.Clone(h.paths)
}

func (h *Host) prefer(p *hostPath) {
	h.mu.Lock()
	defer h.mu.Unlock()
	i := slices.Index(h.paths, p)
	h.paths[0], h.paths[i] = p, h.paths[0]
}

// Do repeats a request until a path has executed it, the host is rejected, or ctx is done.
func (h *Host) Do(ctx context.Context, request func(*Controller) error) error {
	for {
		var failures []error
		for _, p := range h.listPaths() {
			err := p.try(ctx, h.config, request)
			if status, _ := errors.AsType[wire.Status](err); err == nil || status&wire.DoNotRetry != 0 || errors.Is(err, cairn.ErrDenied) {
				h.prefer(p)
				return err
			}
			failures = append(failures, fmt.Errorf("portal %s: %w", p.portal, err))
		}
		select {
		case <-time.After(retryInterval):
		case <-ctx.Done():
			return errors.Join(append(failures, ctx.Err())...)
		}
	}
}

// CheckPaths connects the missing paths, and closes those that do not respond. Do connects only
// the paths that it needs.
func (h *Host) CheckPaths(ctx context.Context) error {
	paths := h.listPaths()
	failures := make([]error, len(paths))
	var checks sync.WaitGroup
	for i, p := range paths {
		checks.Go(func() {
			failures[i] = p.try(ctx, h.config, func(c *Controller) error {
				ctx, cancel := context.WithTimeout(ctx, connectTimeout)
				defer cancel()
				return c.Ping(ctx)
			})
		})
	}
	checks.Wait()
	return errors.Join(failures...)
}

// try runs a request, and closes the path unless the node has responded.
func (p *hostPath) try(ctx context.Context, config Config, request func(*Controller) error) error {
	c, err := p.connect(ctx, config)
	if err != nil {
		return err
	}
	err = request(c)
	if _, isAnswered := errors.AsType[wire.Status](err); err != nil && !isAnswered {
		p.close(c)
	}
	return err
}

func (p *hostPath) connect(ctx context.Context, config Config) (_ *Controller, err error) {
	// The timeout includes the wait for the attempts of other requests.
	ctx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.controller == nil {
		config.Dial = func(ctx context.Context) (net.Conn, error) { return new(net.Dialer).DialContext(ctx, "tcp", p.portal) }
		p.controller, err = Connect(ctx, config)
	}
	return p.controller, err
}

// close closes the path if it still has that controller. nil matches any.
func (p *hostPath) close(c *Controller) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.controller != nil && (c == nil || c == p.controller) {
		p.controller.Close()
		p.controller = nil
	}
}

// Close closes all paths, without a flush.
func (h *Host) Close() {
	for _, p := range h.listPaths() {
		p.close(nil)
	}
}
