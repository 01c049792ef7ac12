package fence

import (
	"context"
	"errors"
	"fmt"
	"math"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/tool"
	"github.com/cairn-storage/cairn/internal/rawnet"
)

func TestCheckLinks(t *testing.T) {
	const listing = `[{"ifname": "eth1", "flags": [%s], "addr_info": [{"local": "10.0.0.1", "prefixlen": 24, "valid_life_time": 4294967295}]}]`
	for name, test := range map[string]struct{ flags, configured, address, want string }{
		"up":                 {`"UP", "LOWER_UP"`, "", "10.0.0.9/24", "<nil>"},
		"no carrier":         {`"NO-CARRIER", "UP"`, "", "10.0.0.9/24", "service addresses in 10.0.0.0/24: interface eth1 has no link"},
		"down":               {`"BROADCAST"`, "", "10.0.0.9/24", "interface eth1 is down"},
		"other network":      {`"UP"`, "", "10.1.0.9/24", "no interface of this node has an address in the same network"},
		"removed interface":  {`"UP"`, "eth2", "10.0.0.9/24", "interface eth2 does not exist"},
		"configured by hand": {`"UP"`, "", "10.0.0.1/24", "<nil>"},
	} {
		a := &Addresses{Runner: fixedOutputRunner(fmt.Sprintf(listing, test.flags)), Interface: test.configured}
		problems, err := a.CheckLinks(t.Context(), []netip.Prefix{netip.MustParsePrefix(test.address)})
		if err != nil || !strings.Contains(fmt.Sprint(problems), test.want) {
			t.Errorf("%s: CheckLinks() = %v, %v; want %q", name, problems, err, test.want)
		}
	}
}

type brokenRunner struct{ tool.Runner }

func (brokenRunner) Run(context.Context, tool.Cmd) (tool.Result, error) {
	return tool.Result{}, cairn.ErrTimeout
}

func TestBrokenIPFailsLinksAfterRenewal(t *testing.T) {
	a, addresses := &Addresses{Runner: brokenRunner{}}, []netip.Prefix{netip.MustParsePrefix("10.0.0.9/24")}
	if problems, err := a.CheckLinks(t.Context(), addresses); err == nil {
		t.Errorf("before a renewal: got %v, want an unknown state", problems)
	}
	failure := a.AddOrRenew(t.Context(), addresses[0], time.Second, func() bool { return true })
	if problems, err := a.CheckLinks(t.Context(), addresses); err != nil || problems[0] == nil {
		t.Errorf("after %v: got %v, %v; want a problem", failure, problems, err)
	}
}

type failedServer struct {
	drivers.Exporter
	err error
}

func (s failedServer) ServerError() error { return s.err }

func TestCheckServer(t *testing.T) {
	exited := errors.New("exit 1")
	for name, test := range map[string]struct{ port, server, gate, want error }{
		"healthy":           {},
		"port is taken":     {port: cairn.ErrInUse, server: exited, want: cairn.ErrInUse},
		"unknown listener":  {port: cairn.ErrDenied},
		"it shuts the gate": {port: errUnknownListener, gate: errUnknownListener, want: errUnknownListener},
		"server is down":    {server: exited, want: exited},
		"late renewal":      {gate: errGateLost},
		"nft hangs":         {gate: (&Gate{Runner: brokenRunner{}}).Shut(t.Context()), want: cairn.ErrTimeout},
		"leader is slow":    {gate: cairn.ErrTimeout},
		"gate is stuck":     {gate: cairn.ErrStale, want: cairn.ErrStale},
	} {
		k := &FencedExporter{config: Config{Exporter: failedServer{err: test.server}, Foreign: func() error { return test.port }}, lastErr: test.gate}
		if err := k.CheckServer(); !errors.Is(err, test.want) {
			t.Errorf("%s: CheckServer() = %v, want %v", name, err, test.want)
		}
	}
}

func TestMayHaveBlockedSince(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newFakeNode(t)
		w.startProcess()
		w.setActiveEpoch("r1", 1)
		w.grantLease()
		if _, err := w.exporter.Export(t.Context(), newFencedSpec("r1", 1)); err != nil {
			t.Fatal(err)
		}
		renew := func() { w.grantLease(); w.reconcileNTimes(3) }
		var endPause func()
		for _, step := range []struct {
			name string
			do   func()
			want bool
		}{
			{"open", renew, false},
			{"the lease expires", func() { w.reconcileNTimes(30) }, true},
			{"it reopens", renew, true},
			{"it stays open", renew, false},
			{"a pause starts", func() { _, endPause = w.exporter.reservePauseTableName(); renew() }, true},
			{"it ends", func() { endPause(); renew() }, true},
			{"it is over", renew, false},
		} {
			start := time.Now()
			if step.do(); w.exporter.MayHaveBlockedSince(start) != step.want {
				t.Errorf("%s: MayHaveBlockedSince() = %t, want %t", step.name, !step.want, step.want)
			}
		}
		if <-time.After(ttl); !w.exporter.MayHaveBlockedSince(time.Now()) {
			t.Error("without renewals: MayHaveBlockedSince() = false, want true")
		}
	})
}

func TestAddressGoesToTheNarrowestSubnet(t *testing.T) {
	link := func(name, own string) rawnet.Link {
		return rawnet.Link{Name: name, Addresses: []rawnet.Address{{Prefix: netip.MustParsePrefix(own), Life: math.MaxUint32}}}
	}
	wide, narrow := link("vpn0", "10.0.0.5/8"), link("eth1", "10.20.0.1/24")
	for name, test := range map[string]struct {
		links            []rawnet.Link
		configured, want string
	}{
		"wide subnet first":    {[]rawnet.Link{wide, narrow}, "", "eth1"},
		"narrow subnet first":  {[]rawnet.Link{narrow, wide}, "", "eth1"},
		"equal subnets":        {[]rawnet.Link{narrow, link("eth2", "10.20.0.2/24")}, "", "eth1"},
		"configured interface": {[]rawnet.Link{wide, narrow}, "vpn0", "vpn0"},
	} {
		t.Run(name, func(t *testing.T) {
			p, _, err := (&Addresses{Interface: test.configured}).place(test.links, netip.MustParsePrefix("10.20.0.100/24"))
			if err != nil || p.iface != test.want {
				t.Errorf("placed on %q with error %v, want %q", p.iface, err, test.want)
			}
		})
	}
}
