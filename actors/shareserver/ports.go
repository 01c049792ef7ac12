package shareserver

import (
	"cmp"
	"context"
	"errors"
	"net"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/fileserver/sandbox"
)

const (
	// portsKey is the ID of the actor that deletes the Neutron ports that no holder has deleted.
	portsKey = "ports"
	// sweepInterval bounds the life of a port that Neutron created after its server was deleted.
	sweepInterval = 5 * time.Minute
)

// Ports manages the Neutron ports of servers. openstack.Neutron documents the methods.
type Ports interface {
	EnsurePort(context.Context, *cairn.ShareServer, *cairn.Subnet, net.HardwareAddr) (id, address string, _ error)
	HasPort(context.Context, *cairn.ShareServer, *cairn.Subnet) (bool, error)
	DeletePort(context.Context, *cairn.ShareServer) error
	DeleteOrphans(context.Context, func(context.Context) (func(cairn.ShareServerID) bool, error)) error
}

// runWithPort is like run, but a server in a Neutron subnet runs only while it has a port. The port
// is checked last, so that a failover does not wait for Neutron.
func (a *Actor) runWithPort(ctx context.Context, view *fsm.View, row *cairn.ShareServer, in *instance) error {
	subnet := view.SubnetOf(row)
	if view.LacksPort(row) {
		port, err := a.ensurePort(ctx, row, subnet, in)
		if err != nil {
			return err
		}
		return a.reportPort(ctx, row, port)
	}
	failure := a.run(ctx, view, row, in)
	if !subnet.UsesNeutron() {
		return failure
	}
	if has, err := a.cfg.Ports.HasPort(ctx, row, subnet); has || err != nil {
		return cmp.Or(failure, err)
	}
	// Neutron may give the address to another machine, and the segment to another project.
	if err := a.stop(ctx, in, a.sandboxOf(in)); err != nil {
		return err
	}
	return a.reportPort(ctx, row, fsm.ServerPort{})
}

// ensurePort returns the server's port. It stops a server that cannot get one.
func (a *Actor) ensurePort(ctx context.Context, row *cairn.ShareServer, subnet *cairn.Subnet, in *instance) (port fsm.ServerPort, err error) {
	if port.ID, port.Address, err = a.cfg.Ports.EnsurePort(ctx, row, subnet, sandbox.DeriveMAC(row.ID)); err != nil {
		return port, errors.Join(err, a.stop(ctx, in, a.sandboxOf(in)))
	}
	return port, nil
}

// reportPort starts a new generation, which wakes the actor again.
func (a *Actor) reportPort(ctx context.Context, row *cairn.ShareServer, port fsm.ServerPort) error {
	return a.propose(ctx, &fsm.ReportShareServer{Node: a.cfg.Node, ID: row.ID, Generation: row.Generation, Port: &port})
}

// deletePort stops a deleted server, and then frees its address in Neutron. The port of an
// unmanaged server is left to sweepPorts, so that unmanaging needs no Neutron.
func (a *Actor) deletePort(ctx context.Context, view *fsm.View, row *cairn.ShareServer) error {
	if !view.SubnetOf(row).UsesNeutron() || row.Want == cairn.Released {
		return nil
	}
	in := a.instanceOf(row.ID)
	if err := a.stop(ctx, in, a.sandboxOf(in)); err != nil {
		return err
	}
	if err := a.cfg.Ports.DeletePort(ctx, row); err != nil {
		return errors.Join(err, a.report(ctx, row, in, err))
	}
	return nil
}

// sweepPorts deletes the ports whose server has no row. Every node runs it, so none has to take
// over from another.
func (a *Actor) sweepPorts(ctx context.Context, view *fsm.View) (actors.Outcome, error) {
	if !view.HasNeutronRange() {
		return actors.Outcome{}, nil
	}
	err := a.cfg.Ports.DeleteOrphans(ctx, func(ctx context.Context) (func(cairn.ShareServerID) bool, error) {
		current, err := a.cfg.Cluster.ReadView(ctx)
		return func(id cairn.ShareServerID) bool { return current.ShareServer(id) != nil }, err
	})
	if errors.Is(err, cairn.ErrNotSupported) {
		err = nil // A node that reaches Neutron does it.
	}
	return actors.Outcome{Again: sweepInterval}, err
}

// needsSweep reports whether a change may have left a port behind, or is the first use of Neutron.
func needsSweep(v *fsm.View, c fsm.Change) bool {
	return c.Table == fsm.TableSegmentRanges || c.Table == fsm.TableShareServers && v.ShareServer(cairn.ShareServerID(c.Key)) == nil
}
