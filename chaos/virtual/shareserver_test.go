package virtual

import (
	"context"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/actors/shareserver"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/fileserver/directory"
	"github.com/cairn-storage/cairn/internal/fileserver/sandbox"
	"github.com/cairn-storage/cairn/internal/testkit/networktest"
	"github.com/cairn-storage/cairn/rpc/openstack"
)

// fakeSandbox replaces the processes of a share server, which cannot run in virtual time.
type fakeSandbox struct {
	smb, nfs *exporter
	done     <-chan struct{}
	stop     context.CancelFunc
}

// newShareServerActor returns the real actor, with fake sandboxes and without Neutron.
func (p *process) newShareServerActor() *shareserver.Actor {
	id := p.member.Identity()
	return shareserver.New(shareserver.Config{
		Node: p.self, Cluster: p.member, Key: id.ClusterKey, Guard: p.guard, Ports: openstack.NewNeutron(nil, "", id.Cluster.ID),
		Support: networktest.Support(), UnusedDelay: scale * time.Hour, Start: p.startSandbox,
		RemoveState:    func(func(cairn.ShareServerID) bool) error { return nil },
		Wake:           func(key actors.Key) { p.core.Runtime.Wake(key) },
		ExportsChanged: func() { p.actor.InvalidateExports(cairn.ProtocolSMB) },
		Warn:           func(cairn.ShareServerID, error) {},
	})
}

func (p *process) startSandbox(context.Context, sandbox.Spec) (shareserver.Sandbox, error) {
	if p.store.isBroken.Load() {
		return nil, errFault
	}
	ctx, stop := context.WithCancel(p.ctx)
	box := &fakeSandbox{p.newExporter(), p.newExporter(), ctx.Done(), stop}
	p.sandboxExporters.Store(box.smb, nil)
	return box, nil
}

// fileExporters returns the node's own exporter, and those of its running share servers.
func (p *process) fileExporters() []*exporter {
	all := []*exporter{p.exporter}
	for e := range p.sandboxExporters.Range {
		all = append(all, e.(*exporter))
	}
	return all
}

func (b *fakeSandbox) Exporter(protocol cairn.Protocol) drivers.Exporter {
	if protocol == cairn.ProtocolSMB {
		return b.smb
	}
	return b.nfs
}

func (*fakeSandbox) Configure(context.Context, directory.Config) ([]byte, error) { return nil, nil }
func (*fakeSandbox) Leave(context.Context, directory.Config) error               { return nil }
func (*fakeSandbox) Check(context.Context) error                                 { return nil }
func (b *fakeSandbox) Done() <-chan struct{}                                     { return b.done }

func (b *fakeSandbox) Stop(context.Context) error {
	b.smb.process.sandboxExporters.Delete(b.smb)
	b.stop()
	return nil
}
