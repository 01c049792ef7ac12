package ganesha

import (
	"context"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/cairn-storage/cairn/drivers/nfs/compound"
	"github.com/cairn-storage/cairn/internal/rawnet"
)

const (
	// maxClientsPerHost and hostRetention limit the memory for client IDs that Ganesha has logged
	// but not accepted, and whose end it therefore never logs.
	maxClientsPerHost = 1024
	hostRetention     = 10 * time.Minute
)

// leaseRenewer renews the leases of the clients of one Ganesha process while their machines are
// unreachable. DESIGN.md explains why the lease is not simply longer.
type leaseRenewer struct {
	lease, absence time.Duration
	logger         *slog.Logger
	// listSilences returns for how long each connected address has sent no data.
	listSilences func() (map[netip.Addr]time.Duration, error)
	renew        func(ctx context.Context, clients []uint64) error

	mu    sync.Mutex
	hosts map[netip.Addr]*clientHost
}

// clientHost is an address at which clients have registered.
type clientHost struct {
	clients             map[uint64]bool
	heardAt, lastOpenAt time.Time // last data from the address; last sight of a connection
	renewedAt           time.Time
	isAway              bool // whether its leases are being renewed
}

func (c Config) newLeaseRenewer() *leaseRenewer {
	return &leaseRenewer{
		lease: c.leaseTime().Truncate(time.Second), absence: c.Absence, logger: c.Logger, hosts: make(map[netip.Addr]*clientHost),
		listSilences: func() (map[netip.Addr]time.Duration, error) { return rawnet.ListSilences(c.listenPort()) },
		renew:        func(ctx context.Context, clients []uint64) error { return renewLeases(ctx, c.listenPort(), clients) },
	}
}

// Patterns for the log lines with which a client starts and ends. Ganesha 6 calls the first half of
// an ID "Unique" instead of "Epoch".
const clientIDPattern = `\w+=0x([0-9a-f]{8}) Counter=0x([0-9a-f]{8})`

var (
	registeredPattern = regexp.MustCompile(`^(?:CREATE_SESSION|SETCLIENTID_CONFIRM) client addr=(\S+) clientid=` + clientIDPattern)
	removedPattern    = regexp.MustCompile(`^(?:Expiring \{\S+ ClientID=\{|DESTROY_CLIENTID clientid=)` + clientIDPattern)
)

// observe updates the clients from the text of a log line.
func (r *leaseRenewer) observe(text string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if m := removedPattern.FindStringSubmatch(text); m != nil {
		id, _ := strconv.ParseUint(m[1]+m[2], 16, 64) // The pattern admits only valid numbers.
		maps.DeleteFunc(r.hosts, func(_ netip.Addr, h *clientHost) bool {
			delete(h.clients, id)
			return len(h.clients) == 0
		})
	}
	m := registeredPattern.FindStringSubmatch(text)
	if m == nil {
		return
	}
	address, err := netip.ParseAddr(m[1])
	if err != nil {
		return // Ganesha logs "(unknown)" if it has none.
	}
	address = address.Unmap()
	if r.hosts[address] == nil {
		r.hosts[address] = &clientHost{clients: make(map[uint64]bool)}
	}
	h := r.hosts[address]
	h.heardAt, h.lastOpenAt, h.isAway = time.Now(), time.Now(), false
	if len(h.clients) < maxClientsPerHost {
		id, _ := strconv.ParseUint(m[2]+m[3], 16, 64)
		h.clients[id] = true
	}
}

// overdueAfter returns the silence after which a host counts as away. Clients renew their leases
// after at most two thirds. An earlier renewal would keep the dead clients of a live host.
func (r *leaseRenewer) overdueAfter() time.Duration { return r.lease * 7 / 10 }

// run renews leases until ctx is done.
func (r *leaseRenewer) run(ctx context.Context) {
	hasFailed := false
	for wait := r.overdueAfter(); ; {
		select {
		case <-ctx.Done():
			return
		case <-time.After(max(wait, r.lease/40)):
		}
		var err error
		if wait, err = r.renewOverdue(ctx); err != nil && !hasFailed && ctx.Err() == nil {
			r.logger.Warn("ganesha: cannot renew the leases of unreachable clients; they may lose their locks", "error", err)
		}
		hasFailed = err != nil
	}
}

// renewOverdue renews the leases of the hosts that are away, and returns when to call it again.
func (r *leaseRenewer) renewOverdue(ctx context.Context) (wait time.Duration, _ error) {
	r.mu.Lock()
	hasHosts := len(r.hosts) > 0
	r.mu.Unlock()
	if !hasHosts {
		return r.overdueAfter(), nil
	}
	silences, err := r.listSilences()
	if err != nil {
		return r.lease / 10, err
	}
	clients, wait := r.selectOverdue(silences)
	if len(clients) == 0 {
		return wait, nil
	}
	ctx, cancel := context.WithTimeout(ctx, r.lease/4)
	defer cancel()
	return wait, r.renew(ctx, clients)
}

func (r *leaseRenewer) selectOverdue(silences map[netip.Addr]time.Duration) (clients []uint64, wait time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := time.Now()
	wait = r.overdueAfter()
	for address, h := range r.hosts {
		silence, isOpen := silences[address]
		if isOpen {
			h.lastOpenAt = now
			if at := now.Add(-silence); at.After(h.heardAt) {
				h.heardAt = at
			}
		}
		switch silence = now.Sub(h.heardAt); {
		case now.Sub(h.lastOpenAt) > hostRetention:
			delete(r.hosts, address)
		case silence < r.overdueAfter():
			h.isAway, wait = false, min(wait, r.overdueAfter()-silence)
		// A program that exits closes its connection. A host that returns resets it, and reconnects.
		case !isOpen && !h.isAway:
		default:
			// An idle client may have been silent for two thirds of its lease before the outage.
			end := h.heardAt.Add(r.lease*2/3 + r.absence)
			if h.isAway = now.Before(end) && h.renewedAt.Add(r.lease).Before(end); h.isAway {
				h.renewedAt = now
				clients, wait = slices.AppendSeq(clients, maps.Keys(h.clients)), min(wait, r.lease/4)
			}
		}
	}
	return clients, wait
}

// renewLeases sends RENEW, which Ganesha accepts from any sender and for clients of any version.
func renewLeases(ctx context.Context, port uint16, clients []uint64) error {
	const opRenew = 30
	conn, err := compound.Dial(ctx, net.JoinHostPort("127.0.0.1", strconv.Itoa(int(port))))
	if err != nil {
		return err
	}
	defer conn.Close() // A Close error cannot affect the result.
	for _, id := range clients {
		// An error status means that the client has ended.
		if _, _, err := conn.Call(ctx, compound.Op(opRenew).U64(id)); err != nil {
			return err
		}
	}
	return nil
}
