package portcheck

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
)

// situation is what n1 and its peers n2 and n3 observe. A port has its node's name as address.
type situation struct {
	missedBy, silent    string // peers that do not reach the port, and that do not respond
	closed              string // peers whose own port is blocked
	isFenced, hasClient bool
	listErr             error
	rounds              int // 0 for enough to end a failure
	wantFailure         bool
}

func (s situation) Probe(_ context.Context, address string, _ time.Duration) (bool, error) {
	return !strings.Contains(s.closed, address), nil
}

func (s situation) HasClientSince(string, time.Time) (bool, error) { return s.hasClient, s.listErr }

func TestBlame(t *testing.T) {
	const both = "n2 n3"
	open, blamed, excused := situation{}, situation{missedBy: both, wantFailure: true}, situation{missedBy: both}
	brief, everywhere := situation{missedBy: both, rounds: failureRounds - 1}, situation{missedBy: both, closed: both}
	for name, test := range map[string]struct {
		wasFailing bool
		steps      []situation
	}{
		"blocked and repaired":  {steps: []situation{open, blamed, {rounds: recoveryRounds - 1, wantFailure: true}, open}},
		"blocked briefly":       {steps: []situation{open, brief, {rounds: 1}, brief}},
		"never reached":         {steps: []situation{excused}},
		"one peer reaches it":   {steps: []situation{open, {missedBy: "n2"}}},
		"one peer is left":      {steps: []situation{open, {missedBy: both, silent: "n3", wantFailure: true}}},
		"partitioned":           {steps: []situation{open, {missedBy: both, silent: both}}},
		"blocked on two nodes":  {steps: []situation{open, {missedBy: both, closed: "n2", wantFailure: true}}},
		"blocked on all nodes":  {steps: []situation{open, everywhere, excused}},
		"the others follow":     {steps: []situation{open, blamed, everywhere}},
		"fenced":                {steps: []situation{open, {missedBy: both, isFenced: true}, brief}},
		"fenced while blocked":  {steps: []situation{open, blamed, {missedBy: both, isFenced: true, wantFailure: true}}},
		"a client is served":    {steps: []situation{open, {missedBy: both, hasClient: true}, blamed}},
		"clients are unknown":   {steps: []situation{open, {missedBy: both, listErr: os.ErrPermission}, blamed}},
		"restart while blocked": {wasFailing: true, steps: []situation{blamed, open}},
	} {
		recorded := make(map[cairn.Loop]error)
		p := &port{protocol: "nfs", reachedBy: make(map[cairn.NodeID]bool), isFailing: test.wasFailing}
		for i, s := range test.steps {
			c := &Checker{
				Network: s, Record: func(id cairn.LoopID, err error) { recorded[id.Loop] = err },
				WasFencedSince: func(cairn.Protocol, time.Time) bool { return s.isFenced },
			}
			all := make(responses)
			for peer := range strings.FieldsSeq(both) {
				if !strings.Contains(s.silent, peer) {
					all[cairn.NodeID(peer)] = &peerv1.ProbePortsResponse{
						Reached: map[string]bool{"nfs": !strings.Contains(s.missedBy, peer)}, Addresses: map[string]string{"nfs": peer},
					}
				}
			}
			for range cmp.Or(s.rounds, recoveryRounds) {
				c.record(p, c.judge(t.Context(), p, all, time.Now()))
			}
			if err := recorded[cairn.LoopObserve]; !errors.Is(err, s.listErr) {
				t.Errorf("%s, step %d: failure to observe = %v, want %v", name, i, err, s.listErr)
			}
			if failure := recorded[cairn.LoopPort]; (failure != nil) != s.wantFailure {
				t.Errorf("%s, step %d: failure = %v, want one: %t", name, i, failure, s.wantFailure)
			}
		}
	}
}

func TestFilteredAddress(t *testing.T) {
	machine := fsm.New()
	for i, c := range []fsm.Command{
		&fsm.InitCluster{
			Cluster: cairn.Cluster{ID: "c1", Name: "test", CAFingerprint: strings.Repeat("0", 64)},
			Admin:   cairn.User{Name: "admin", Role: cairn.UserAdmin, Serial: "01"},
		},
		&fsm.RegisterNode{Node: cairn.Node{ID: "n2", Name: "n2", Address: "127.0.0.2:1", CommandVersion: fsm.CurrentVersion}},
	} {
		if err := machine.Apply(uint64(i+1), fsm.Encode(fsm.Meta{At: 1, Actor: "user/admin"}, c)).Err; err != nil {
			t.Fatal(err)
		}
	}
	address, own := ServiceAddress{Protocol: "nfs", Prefix: netip.MustParsePrefix("10.0.0.9/24")}, netip.MustParseAddr("10.0.0.1")
	missed := map[string]bool{"nfs": false}
	for name, test := range map[string]struct {
		probe     map[string]bool // the peer's result for the service address
		hasClient bool
		listErr   error
		want      string
	}{
		"reached":              {probe: map[string]bool{"nfs": true}, want: "<nil>"},
		"filtered":             {probe: missed, want: "but not this address"},
		"a client is served":   {probe: missed, hasClient: true, want: "<nil>"},
		"clients are unknown":  {probe: missed, listErr: os.ErrPermission, want: "unknown whether clients do"},
		"the probe has failed": {want: "<nil>"},
	} {
		callPeer := func(_ context.Context, _ cairn.NodeID, r *peerv1.ProbePortsRequest) (*peerv1.ProbePortsResponse, error) {
			if strings.HasPrefix(r.GetAddresses()["nfs"], own.String()) {
				return &peerv1.ProbePortsResponse{Reached: map[string]bool{"nfs": true}}, nil
			}
			return &peerv1.ProbePortsResponse{Reached: test.probe}, nil
		}
		c := &AddressChecker{
			Ports:     &Checker{Node: "n1", View: machine.View, CallPeer: callPeer},
			HasClient: func(netip.Addr) (bool, error) { return test.hasClient, test.listErr },
		}
		if err := c.checkNotFiltered(t.Context(), address, own); !strings.Contains(fmt.Sprint(err), test.want) {
			t.Errorf("%s: got %v, want %q", name, err, test.want)
		}
	}
}

// The kernel completes the handshake of a process that is paused for 200 ms, so the test repeats.
func TestServerDoesNotSeeProbe(t *testing.T) {
	for range 20 {
		if !isProbeAccepted(t) {
			return
		}
	}
	t.Error("the server has accepted every probe")
}

func isProbeAccepted(t *testing.T) bool {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	if ok, err := (Sockets{}).Probe(t.Context(), listener.Addr().String(), time.Minute); !ok {
		t.Fatalf("Probe() = false, %v; want true", err)
	}
	client, err := net.Dial("tcp", listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	first, err := listener.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer first.Close()
	return first.RemoteAddr().String() != client.LocalAddr().String()
}
