package shareserver

import (
	"context"
	"fmt"
	"maps"
	"net"
	"slices"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/testkit/networktest"
)

// fakePorts is a Neutron whose calls can fail. The tests of rpc/openstack use a real one.
type fakePorts struct {
	f       *fixture
	ids     map[cairn.ShareServerID]string // guarded by f.mu
	created int
}

// EnsurePort takes effect before the hook "port created", like a call whose response is lost.
func (p *fakePorts) EnsurePort(ctx context.Context, s *cairn.ShareServer, _ *cairn.Subnet, _ net.HardwareAddr) (id, address string, _ error) {
	if err := p.f.runHook(ctx, "create port"); err != nil {
		return "", "", err
	}
	p.f.mu.Lock()
	if p.ids[s.ID] == "" {
		p.created++
		p.ids[s.ID] = fmt.Sprint("port", p.created)
	}
	id = p.ids[s.ID]
	p.f.mu.Unlock()
	return id, "10.0.0.77", p.f.runHook(ctx, "port created")
}

func (p *fakePorts) HasPort(ctx context.Context, s *cairn.ShareServer, _ *cairn.Subnet) (bool, error) {
	err := p.f.runHook(ctx, "check port")
	return err == nil && slices.Contains(p.list(), s.Port), err
}

func (p *fakePorts) DeletePort(ctx context.Context, s *cairn.ShareServer) error {
	if err := p.f.runHook(ctx, "delete port"); err != nil {
		return err
	}
	if len(p.f.running()) > 0 {
		p.f.Errorf("the port of %s is deleted while it runs", s.Name)
	}
	p.remove(func(id cairn.ShareServerID) bool { return id == s.ID })
	return nil
}

func (p *fakePorts) DeleteOrphans(ctx context.Context, readServers func(context.Context) (func(cairn.ShareServerID) bool, error)) error {
	exists, err := readServers(ctx)
	if err == nil {
		p.remove(func(id cairn.ShareServerID) bool { return !exists(id) })
	}
	return err
}

func (p *fakePorts) remove(matches func(cairn.ShareServerID) bool) {
	p.f.mu.Lock()
	defer p.f.mu.Unlock()
	maps.DeleteFunc(p.ids, func(id cairn.ShareServerID, _ string) bool { return matches(id) })
}

func (p *fakePorts) list() []string {
	p.f.mu.Lock()
	defer p.f.mu.Unlock()
	return slices.Sorted(maps.Values(p.ids))
}

func (f *fixture) wantPorts(want ...string) {
	f.Helper()
	if got := f.ports.list(); !slices.Equal(got, want) {
		f.Errorf("got the ports %v, want %v", got, want)
	}
}

// runWithNeutron is like run, but Neutron has the network's subnet.
func runWithNeutron(t *testing.T, test func(*fixture)) {
	run(t, func(f *fixture) {
		subnet := f.View().ShareNetwork(networktest.Network).Subnets[0]
		subnet.Neutron = cairn.NeutronSubnet{Network: "n", Subnet: "s"}
		f.mustApply(&fsm.CreateSegmentRange{Range: cairn.SegmentRange{Name: "neutron", Physical: "lan", Kind: cairn.SegmentVXLAN, First: 50, Last: 50, Neutron: true}},
			&fsm.UpdateShareNetwork{ID: networktest.Network, RemoveSubnets: []cairn.SubnetID{subnet.ID}, AddSubnets: []fsm.NewSubnet{
				{Subnet: subnet, NeutronSegments: []cairn.Segment{{Kind: cairn.SegmentVXLAN, Tag: 50}}},
			}})
		test(f)
	})
}

// manageServer creates a server without shares on n1.
func (f *fixture) manageServer() cairn.ShareServerID {
	f.Helper()
	f.mustApply(&fsm.ManageShareServer{ID: "server", Network: networktest.Network, Node: "n1"})
	return "server"
}

// repair removes a hook, and waits for the longest backoff.
func (f *fixture) repair(call string) {
	f.setHook(call, nil)
	advanceTime(2 * time.Minute)
}

func TestServerRunsOnlyWithItsPort(t *testing.T) {
	runWithNeutron(t, func(f *fixture) {
		f.setHook("port created", fail("no response"))
		id := f.manageServer()
		f.wantServer(id, cairn.ServerError, "no response")
		f.repair("port created")
		f.wantServer(id, cairn.ServerActive, "", "n1")
		f.wantPorts("port1")
		if got := fmt.Sprint(f.running()[0].spec.Addresses); got != "[10.0.0.77/24]" {
			f.Errorf("the server runs at %s, want the port's address", got)
		}

		f.setHook("create port", fail("the address is taken"))
		f.ports.remove(func(cairn.ShareServerID) bool { return true })
		advanceTime(2 * checkInterval)
		f.wantServer(id, cairn.ServerError, "the address is taken")
		f.repair("create port")
		f.wantServer(id, cairn.ServerActive, "", "n1")
		f.wantPorts("port2")
	})
}

func TestServerMovesWhileNeutronIsDown(t *testing.T) {
	runWithNeutron(t, func(f *fixture) {
		id := f.manageServer()
		f.setHook("create port", fail("Neutron is down"))
		f.setHook("check port", fail("Neutron is down"))
		f.mustApply(&fsm.MoveShareServer{ID: id, Move: "move", Target: "n2"})
		f.wantServer(id, cairn.ServerError, "Neutron is down", "n2")
		f.repair("check port")
		f.wantServer(id, cairn.ServerActive, "", "n2")
		f.wantPorts("port1")
	})
}

func TestDeletedServerLeavesNoPort(t *testing.T) {
	for name, steps := range map[string]func(*fixture, cairn.ShareServerID){
		"Neutron fails": func(f *fixture, id cairn.ShareServerID) {
			f.setHook("delete port", fail("Neutron is down"))
			f.mustApply(&fsm.DeleteShareServer{ID: id})
			f.wantServer(id, cairn.ServerDeleting, "Neutron is down")
			f.repair("delete port")
		},
		"the report is lost": func(f *fixture, id cairn.ShareServerID) {
			f.setHook("apply", fail("no leader"))
			f.setHook("leave", func(context.Context) error {
				if len(f.ports.list()) == 0 {
					f.Error("the server runs without a port")
				}
				return nil
			})
			f.mustApply(&fsm.DeleteShareServer{ID: id})
			f.repair("apply")
		},
		"it is unmanaged": func(f *fixture, id cairn.ShareServerID) {
			f.setHook("delete port", fail("Neutron is down"))
			f.mustApply(&fsm.DeleteShareServer{ID: id, KeepAccount: true})
		},
		"its node is down": func(f *fixture, id cairn.ShareServerID) {
			f.mustApply(&fsm.SetNodeState{Node: "n1", State: cairn.NodeDown}, &fsm.DeleteShareServer{ID: id, KeepAccount: true})
		},
		"a late request creates the port again": func(f *fixture, id cairn.ShareServerID) {
			f.mustApply(&fsm.DeleteShareServer{ID: id})
			if _, _, err := f.ports.EnsurePort(f.Context(), &cairn.ShareServer{ID: id}, nil, nil); err != nil {
				f.Fatal(err)
			}
			advanceTime(2 * sweepInterval)
		},
	} {
		t.Run(name, func(t *testing.T) {
			runWithNeutron(t, func(f *fixture) {
				id := f.manageServer()
				f.wantPorts("port1")
				steps(f, id)
				f.wantServer(id, "", "")
				f.wantPorts()
			})
		})
	}
}
