package scenarios

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/fault"
	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/chaos/network"
	"github.com/cairn-storage/cairn/chaos/nfs"
	"github.com/cairn-storage/cairn/chaos/traffic"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// serviceAddress is the NFS share's floating address in the client network.
const serviceAddress = "10.78.0.200"

// shouldServeNFS reports whether NFS is both requested and supported. If it is requested but
// unsupported, the reason is added to the result.
func (r *run) shouldServeNFS(ctx context.Context) bool {
	if !slices.Contains(r.Protocols, string(cairn.ProtocolNFS)) && !slices.Contains(r.Protocols, SynchronousNFS) {
		return false
	}
	if why := r.checkNFSSupport(ctx); why != nil {
		r.result.Cannot = append(r.result.Cannot, fmt.Sprintf("records over NFS: %v", why))
		return false
	}
	return true
}

// checkNFSSupport returns an error if servers on this machine cannot serve NFS.
func (r *run) checkNFSSupport(ctx context.Context) error {
	if !r.Isolated {
		return errors.New("needs servers of its own, and root")
	}
	if slices.Contains(r.Protocols, SynchronousNFS) {
		return checkMirroredShareSupport()
	}
	for _, program := range []string{"nft", "btrfs", "mkfs.btrfs", "ganesha.nfsd"} {
		if _, err := tool.Find(program); err != nil {
			return err
		}
	}
	dir := filepath.Join(r.Dir, "btrfs")
	err := os.Mkdir(dir, 0o700)
	if err == nil {
		err = errors.Join(fault.CheckBtrfs(ctx, dir), os.RemoveAll(dir))
	}
	return err
}

// setUpClientNetwork creates the client network and configures the servers to serve NFS on it.
func (r *run) setUpClientNetwork(ctx context.Context, config *local.Config) error {
	config.Clients = netip.MustParseAddr(network.ClientBase)
	if r.hasMirroredShare {
		// The pools stay small, because a fault fills them. The share uses little of its size.
		config.PoolDriver, config.OverSubscriptionPercent = "dir", 200
	}
	if r.hasPrograms = r.shouldRunPrograms(); r.hasPrograms {
		config.OverSubscriptionPercent, config.NBDHost, config.ExtraConfig = 400, "0.0.0.0", "[smb]\n"
	}
	return r.world.Network.CreateClientNetwork(ctx, r.Nodes)
}

// publishSubvolumesInMtab starts listing the pools' subvolumes in /etc/mtab, so that Ganesha can
// find them.
func (r *run) publishSubvolumesInMtab(ctx context.Context) error {
	dir := filepath.Join(r.Dir, "etc")
	if err := os.Mkdir(dir, 0o755); err != nil {
		return fmt.Errorf("list of subvolumes: %w", err)
	}
	var pools []string
	for _, s := range r.world.Cluster.Servers() {
		pools = append(pools, s.PoolDir())
	}
	var err error
	r.subvolumes, err = nfs.PublishSubvolumes(ctx, dir, pools)
	return err
}

// nfsTrafficConfig returns the addresses at which clients reach the NFS share, or nil without NFS.
func (r *run) nfsTrafficConfig() *traffic.NFS {
	if r.subvolumes == nil && !r.hasMirroredShare {
		return nil
	}
	at := &traffic.NFS{Client: network.ClientGate, Service: serviceAddress + network.ClientBits, IsMirrored: r.hasMirroredShare}
	for _, s := range r.world.Cluster.Servers() {
		at.Nodes = append(at.Nodes, s.NFSHost)
	}
	return at
}
