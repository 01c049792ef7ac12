package fence

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// Gate is a packet filter fence: an nftables table, owned by Cairn, that controls the traffic of
// one port. While the port is in the table's "open" set, all traffic passes. Otherwise the table
// drops requests and resets the connections on which the server replies, so that a late reply is
// never retransmitted. The set element has a timeout, so the gate closes unless it is renewed, even
// if this process hangs or dies.
//
// Local traffic to 127.0.0.1 and ::1 always passes, because the exporter queries the server itself.
// The table does not override other tables: packets that they drop stay dropped.
//
// A Gate is safe for concurrent use. The kernel measures timeouts on a monotonic clock that stops
// during suspend.
type Gate struct {
	Runner tool.Runner
	Table  string // name of the table, in the inet family
	Port   uint16 // the server's TCP and UDP port
	// Ports is the path of a file that lists the server's ports, such as KernelPorts. It is "" if
	// the server is configured to listen only on Port.
	Ports string

	mu     sync.Mutex
	ticket uint16
	shape  string // the nftables table's normalized listing after Create
}

// errGateLost means that the nftables table or a set element was missing, for example because the
// element had expired. The command has changed nothing.
var errGateLost = errors.New("the gate has closed")

// safetyMargin is subtracted from every timeout to allow for the resolution of the kernel's clock.
const safetyMargin = 20 * time.Millisecond

// Check returns nil if this process can create the gate. It changes nothing. It returns
// cairn.ErrNotSupported if nft is not installed or the server listens on a port that the gate does
// not cover, and nft's error if the process may not change the packet filter.
func (g *Gate) Check(ctx context.Context) error {
	// Tolerate a server that has not started yet. Its ports are checked again before traffic is let
	// through.
	if err := g.CheckPorts(); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	_, err := g.runNft(ctx, g.renderTableScript(true), "-c")
	return err
}

// Create atomically creates or replaces the table. If open is set, the gate passes all traffic
// without a timeout, as if there were no table. Otherwise it is closed.
func (g *Gate) Create(ctx context.Context, open bool) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	if _, err := g.runNft(ctx, g.renderTableScript(open)); err != nil {
		return fmt.Errorf("gate: %w", err)
	}
	shape, _, err := g.inspectTable(ctx)
	if err != nil {
		return fmt.Errorf("gate: %w", err)
	}
	g.shape = shape
	return nil
}

func (g *Gate) renderTableScript(open bool) string {
	elements := ""
	if open {
		elements = fmt.Sprintf(" elements = { %d };", g.Port)
	}
	return fmt.Sprintf(`add table inet %[1]s
delete table inet %[1]s
table inet %[1]s {
	set open { type inet_service; flags timeout;%[3]s }
	set ticket { type inet_service; flags timeout; }
	chain requests {
		type filter hook input priority filter - 10; policy accept;
		meta l4proto { tcp, udp } th dport %[2]d th dport != @open goto refused
	}
	chain refused {
		iifname "lo" ip daddr 127.0.0.0/8 accept
		iifname "lo" ip6 daddr ::1 accept
		iifname "lo" tcp flags & rst == rst accept
		drop
	}
	chain replies {
		type filter hook output priority filter - 10; policy accept;
		meta l4proto { tcp, udp } th sport %[2]d th sport != @open goto withheld
	}
	chain withheld {
		oifname "lo" ip saddr 127.0.0.0/8 accept
		oifname "lo" ip6 saddr ::1 accept
		meta l4proto tcp reject with tcp reset
		drop
	}
}
`, g.Table, g.Port, elements)
}

// Remove deletes the table, so that all traffic passes. It succeeds if the table does not exist.
func (g *Gate) Remove(ctx context.Context) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.shape = ""
	if _, err := g.runNft(ctx, fmt.Sprintf("add table inet %[1]s\ndelete table inet %[1]s\n", g.Table)); err != nil {
		return fmt.Errorf("gate: %w", err)
	}
	return nil
}

// Shut blocks the port's traffic immediately.
func (g *Gate) Shut(ctx context.Context) error {
	if _, err := g.runNft(ctx, fmt.Sprintf("flush set inet %s open\n", g.Table)); err != nil {
		return fmt.Errorf("gate: shut: %w", err)
	}
	return nil
}

// Renew keeps traffic passing until shortly before the lease expires, and returns the new timeout.
// It returns errGateLost if traffic is already blocked.
func (g *Gate) Renew(ctx context.Context, lease Lease) (time.Duration, error) {
	return g.openUnlessDelayed(ctx, lease, "delete element inet %[1]s open { %[2]d }\n", func(context.Context) error { return nil })
}

// Open lets the port's traffic pass and returns the time until the packet filter blocks it again.
// It first checks that the lease is valid, and then calls the verify function, which must succeed.
// It returns errGateLost if these checks took so long that their result may be stale.
func (g *Gate) Open(ctx context.Context, lease Lease, verify func(context.Context) error) (time.Duration, error) {
	return g.openUnlessDelayed(ctx, lease, "flush set inet %[1]s open\n", verify)
}

// openUnlessDelayed runs verify, and then the nft command before, as part of the ticket protocol.
func (g *Gate) openUnlessDelayed(ctx context.Context, lease Lease, before string, verify func(context.Context) error) (time.Duration, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	addTicket := func(life time.Duration) error {
		// Use a new ticket (an expiring set element) each time, so that an abandoned nft command
		// cannot consume a later ticket.
		g.ticket = g.ticket%65535 + 1
		_, err := g.runNft(ctx, fmt.Sprintf("add element inet %s ticket { %d timeout %dms }\n", g.Table, g.ticket, life.Milliseconds()))
		return err
	}
	var verifyErr error
	timeout, err := WithTicket(lease, addTicket, func(timeout time.Duration) error {
		if verifyErr = verify(ctx); verifyErr != nil {
			return verifyErr
		}
		_, err := g.runNft(ctx, fmt.Sprintf("delete element inet %[1]s ticket { %[3]d }\n"+before+"add element inet %[1]s open { %[2]d timeout %[4]dms }\n",
			g.Table, g.Port, g.ticket, timeout.Milliseconds()))
		return err
	})
	if err != nil && verifyErr == nil {
		err = fmt.Errorf("gate: %w", err)
	}
	return timeout, err
}

// WithTicket opens a gate with a timeout that is guaranteed to expire before the lease.
// The kernel starts the timeout when it receives the command, which can be arbitrarily late,
// because this process may be paused just before. So the command also deletes a ticket, which is an
// expiring set element that was added before the lease was read. If the ticket has expired, the
// whole command fails.
//
//	t1                  the ticket is added, valid for a quarter of the remaining lease
//	t2 >= t1            the lease has L left
//	t3 < t1 + quarter   the kernel applies the command
//
// The gate closes at t3 + (L - quarter) < t1 + L <= t2 + L, which is when the lease expires.
//
// addTicket adds the ticket, and open runs the command. WithTicket returns the gate's timeout.
func WithTicket(lease Lease, addTicket, open func(timeout time.Duration) error) (time.Duration, error) {
	quarter := (lease() / 4).Truncate(time.Millisecond)
	if quarter <= safetyMargin {
		return 0, fmt.Errorf("this node holds no lease: %w", cairn.ErrUnavailable)
	}
	if err := addTicket(quarter); err != nil {
		return 0, err
	}
	timeout := (lease() - quarter - safetyMargin).Truncate(time.Millisecond)
	if timeout <= 0 {
		return 0, fmt.Errorf("the lease is about to expire: %w", cairn.ErrUnavailable)
	}
	if err := open(timeout); err != nil {
		return 0, err
	}
	return timeout, nil
}

// IsIntact reports whether the table still exists and is unchanged since Create.
func (g *Gate) IsIntact(ctx context.Context) (bool, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	shape, _, err := g.inspectTable(ctx)
	if errors.Is(err, errGateLost) {
		return false, nil
	}
	return err == nil && g.shape != "" && shape == g.shape, err
}

// IsOpen reports whether the port is in the "open" set, so that traffic passes.
func (g *Gate) IsOpen(ctx context.Context) (bool, error) {
	_, open, err := g.inspectTable(ctx)
	return open, err
}

// inspectTable returns a normalized listing of the table without its changing parts, and whether
// the gate is open. It returns errGateLost if the table does not exist.
func (g *Gate) inspectTable(ctx context.Context) (shape string, open bool, err error) {
	out, err := g.runNft(ctx, "", "list", "table", "inet", g.Table)
	if err != nil {
		return "", false, err
	}
	var all struct {
		Objects []map[string]map[string]any `json:"nftables"`
	}
	decoder := json.NewDecoder(bytes.NewReader(out))
	decoder.UseNumber()
	if err := decoder.Decode(&all); err != nil {
		return "", false, fmt.Errorf("nft list table: %w: %w", err, cairn.ErrCorrupt)
	}
	var text strings.Builder
	for _, object := range all.Objects {
		for _, kind := range slices.Sorted(maps.Keys(object)) {
			fields := object[kind]
			if kind == "metainfo" {
				continue
			}
			if elements, ok := fields["elem"].([]any); ok && kind == "set" && fields["name"] == "open" && len(elements) > 0 {
				open = true
			}
			delete(fields, "elem")
			delete(fields, "handle")
			// json.Marshal sorts the keys, which makes the listing deterministic.
			line, err := json.Marshal(fields)
			if err != nil {
				return "", false, fmt.Errorf("nft list table: %w", err)
			}
			fmt.Fprintf(&text, "%s %s\n", kind, line)
		}
	}
	return text.String(), open, nil
}

// runNft runs nft with a script, or with the command in args. It returns errGateLost if an object
// does not exist.
func (g *Gate) runNft(ctx context.Context, script string, args ...string) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	c := tool.Cmd{Name: "nft", Args: append([]string{"-j"}, args...)}
	if script != "" {
		c = tool.Cmd{Name: "nft", Args: append(args, "-f", "-"), Stdin: []byte(script)}
	}
	result, err := g.Runner.Run(ctx, c)
	var exit *tool.ExitError
	if errors.As(err, &exit) && exit.Code == 1 && strings.Contains(string(exit.Stderr), "No such file or directory") {
		return nil, fmt.Errorf("%w: %w", errGateLost, err)
	}
	if err != nil {
		return nil, nftError{err}
	}
	return result.Stdout, nil
}

// nftError means that nft itself has failed or hung.
type nftError struct{ error }

func (e nftError) Unwrap() error { return e.error }
