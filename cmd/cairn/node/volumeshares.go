package node

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"

	"golang.org/x/sync/errgroup"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/cluster/placement"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/admission"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/fileserver/volumefs"
)

// These directories have a subdirectory for each node of the machine. They are in memory, so a full
// disk cannot keep a share from being served.
const (
	volumeMountRoot  = "/run/cairn/volumes"
	dedicatedNFSRoot = "/run/cairn/nfs"
)

// fileProtocols returns the protocols whose servers use the mounted volumes.
func fileProtocols() []cairn.Protocol { return []cairn.Protocol{cairn.ProtocolNFS, cairn.ProtocolSMB} }

func (n *Node) openMounter(guard drivers.Guard) (err error) {
	n.mounter, err = volumefs.New(volumefs.Config{
		Dir: filepath.Join(volumeMountRoot, string(n.member.Identity().Node)), TempDir: n.config.DataDir, Guard: guard,
		Logger: admission.NewRateLimitedLogger(n.logger, "file systems"),
		Synced: n.newReplicaResultRecorder(cairn.LoopSync),
		Broken: func(protocol cairn.Protocol, id cairn.ReplicaID) {
			n.actor.InvalidateExports(protocol)
			n.runtime.Wake(actors.Key{Kind: cairn.KindReplica, ID: string(id)})
		},
	})
	return err
}

// addVolumeShareCapabilities records over which protocols the node serves shares on the pool's
// volumes, and notes why it cannot.
func (s *protocolSet) addVolumeShareCapabilities(ctx context.Context, row *cairn.Pool, pool drivers.Pool) error {
	if s.config.NFS == nil && s.config.SMB == nil {
		return nil
	}
	info, err := pool.Info(ctx)
	if err != nil || !info.Volumes || info.ReadOnly || !slices.Contains(row.Capabilities, cairn.CapReplicate) {
		return err
	}
	machineErr := volumefs.CheckMachine()
	for _, protocol := range fileProtocols() {
		switch {
		case s.servers[protocol] == nil:
		case protocol == cairn.ProtocolNFS && s.config.NFS.Server == NFSKernel:
			row.Notes = append(row.Notes, `no synchronous shares over nfs: they need nfs.server = "ganesha"`)
		case machineErr != nil:
			row.Notes = append(row.Notes, fmt.Sprintf("no synchronous shares over %s: %v", protocol, machineErr))
		default:
			placement.AddVolumeShares(row, protocol)
		}
	}
	return nil
}

// addFenceCapability gives CapFence to a pool that serves files only on volumes, if the node can
// block their clients.
func (s *protocolSet) addFenceCapability(row *cairn.Pool) {
	canFence, servesVolumeShares := true, false
	for protocol, gate := range s.fences() {
		isNative, isOnVolume := slices.Contains(row.Protocols, protocol), slices.Contains(row.Capabilities, protocol.VolumeCapability())
		servesVolumeShares = servesVolumeShares || isOnVolume
		if err := gate.SupportError(); err != nil && (isNative || isOnVolume) {
			if canFence = false; !isNative {
				row.Notes = append(row.Notes, fmt.Sprintf("no automatic failover over %s: %v", protocol, err))
			}
		}
	}
	if canFence && servesVolumeShares {
		row.Capabilities = append(row.Capabilities, cairn.CapFence)
	}
	row.Capabilities, row.Notes = slices.Compact(slices.Sorted(slices.Values(row.Capabilities))), fsm.LimitPoolNotes(row.Notes)
}

// closeFileServers stops the NFS and SMB servers, and then unmounts their volumes. The primaries
// must still run. The kernel's NFS server keeps running, so clients of a share with one replica do
// not notice a restart of Cairn.
func (n *Node) closeFileServers() error {
	// A server that waits for its volume must not delay the others until their volumes fail.
	stop := func() error {
		var group errgroup.Group
		group.Go(n.closeShareServers)
		for _, protocol := range fileProtocols() {
			if server := n.served().servers[protocol]; server != nil {
				group.Go(func() error { return closeExporter(server.exporter) })
			}
		}
		return group.Wait()
	}
	if n.mounter == nil {
		return stop()
	}
	return n.mounter.Close(stop)
}
