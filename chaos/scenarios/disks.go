package scenarios

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/fault"
	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/chaos/model"
	"github.com/cairn-storage/cairn/chaos/traffic"
	"github.com/cairn-storage/cairn/drivers/dir"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// inspectDisks compares the pools' contents with the replicated state. Orphaned objects may remain
// until the convergence timeout after healing, because servers need time to notice abandoned
// uploads and to clean up after deletions.
func (r *run) inspectDisks(ctx context.Context, healed time.Duration, f *model.Final) error {
	for {
		shares, err := r.world.API.Shares().ListShares(ctx, &cairnv1.ListSharesRequest{Project: "*"})
		if err != nil {
			return err
		}
		snapshots, err := r.world.API.Snapshots().ListSnapshots(ctx, &cairnv1.ListSnapshotsRequest{Project: "*"})
		if err != nil {
			return err
		}
		deleted, err := r.world.API.Shares().ListShares(ctx, &cairnv1.ListSharesRequest{Project: "*", Deleted: true})
		if err != nil {
			return err
		}
		if f.Pools, err = r.collectPoolContents(slices.Concat(shares.GetShares(), deleted.GetShares()), snapshots.GetSnapshots()); err != nil {
			return err
		}
		if hasOrphans(f.Pools) && r.traffic.Now()-healed < r.Limits.Settle && ctx.Err() == nil {
			local.Pause(ctx, 250*time.Millisecond)
			continue
		}
		if err := r.collectSnapshotCopies(f, shares.GetShares(), snapshots.GetSnapshots()); err != nil {
			return err
		}
		if err := r.collectGroupSnapshots(ctx, f, shares.GetShares(), snapshots.GetSnapshots()); err != nil {
			return err
		}
		return r.collectDivergedRecords(f, shares.GetShares(), snapshots.GetSnapshots())
	}
}

// collectPoolContents returns the actual and the expected objects in each server's pool.
func (r *run) collectPoolContents(shares []*cairnv1.Share, snapshots []*cairnv1.Snapshot) (pools []model.Pool, err error) {
	have := map[string][]string{}
	for _, s := range r.world.Cluster.Servers() {
		if have[s.Name], err = listPoolObjects(s); err != nil {
			return nil, err
		}
	}
	want := r.expectedPoolObjects(shares, snapshots, have)
	for _, s := range r.world.Cluster.Servers() {
		pools = append(pools, model.Pool{Node: s.Name, Have: have[s.Name], Want: want[s.Name]})
	}
	return pools, nil
}

// hasOrphans reports whether any pool contains an object that the replicated state does not expect.
func hasOrphans(pools []model.Pool) bool {
	return slices.ContainsFunc(pools, func(p model.Pool) bool {
		return slices.ContainsFunc(p.Have, func(name string) bool { return !slices.Contains(p.Want, name) })
	})
}

// syncPointPrefix starts the names of sync points: internal snapshots for replication, which the
// replicated state does not list.
const syncPointPrefix = "sync-"

// listPoolObjects returns the contents of a server's pool, excluding sync points.
func listPoolObjects(s *local.Server) ([]string, error) {
	all, err := s.ListPoolContents()
	return slices.DeleteFunc(all, func(name string) bool {
		return strings.Contains(name, "/") && strings.HasPrefix(filepath.Base(name), syncPointPrefix)
	}), err
}

// expectedPoolObjects returns, by node, the replicas and snapshots that the replicated state
// expects on disk. A diverged snapshot (unreplicated writes saved after a failover) is accepted on
// any replica, because the state does not say which replica has it.
func (r *run) expectedPoolObjects(shares []*cairnv1.Share, snapshots []*cairnv1.Snapshot, have map[string][]string) map[string][]string {
	want := map[string][]string{}
	for _, share := range shares {
		for _, replica := range share.GetReplicas() {
			want[replica.GetNode()] = append(want[replica.GetNode()], replica.GetId())
			sums := fault.MirrorSumsPrefix + replica.GetId()
			if share.GetType() == cairn.MirroredType || share.GetType() == cairn.MirroredShareType {
				want[replica.GetNode()] = append(want[replica.GetNode()], fault.MirrorMetadataPrefix+replica.GetId())
				for _, object := range []string{sums, fault.MirrorLogPrefix + replica.GetId()} {
					if r.Earlier == "" || slices.Contains(have[replica.GetNode()], object) {
						want[replica.GetNode()] = append(want[replica.GetNode()], object)
					}
				}
			}
			for _, snap := range snapshots {
				path := filepath.Join(replica.GetId(), "snapshots", snap.GetId())
				if snap.GetShare() != share.GetId() {
					continue
				}
				// An interrupted receive remains until the standby is copied again.
				if path := filepath.Join(replica.GetId(), "work", snap.GetId()); awaitsOperator(replica) && slices.Contains(have[replica.GetNode()], path) {
					want[replica.GetNode()] = append(want[replica.GetNode()], path)
				}
				// A snapshot can be older than the replica's checksums.
				if path := filepath.Join(sums, "snapshots", snap.GetId()); slices.Contains(have[replica.GetNode()], path) {
					want[replica.GetNode()] = append(want[replica.GetNode()], path)
				}
				if exists := slices.Contains(have[replica.GetNode()], path); exists || !snap.GetDiverged() && replica.GetState() != "out_of_sync" {
					want[replica.GetNode()] = append(want[replica.GetNode()], path)
				}
			}
		}
	}
	return want
}

// collectSnapshotCopies computes the checksum of each available snapshot on each replica, and adds
// the checksums to f.Copies.
func (r *run) collectSnapshotCopies(f *model.Final, shares []*cairnv1.Share, snapshots []*cairnv1.Snapshot) error {
	for _, share := range r.traffic.Shares() {
		row := findShare(shares, share.ID)
		for _, name := range r.traffic.Snapshots(share) {
			i := slices.IndexFunc(snapshots, func(s *cairnv1.Snapshot) bool { return s.GetShare() == share.ID && s.GetName() == name })
			if i < 0 {
				f.Copies = append(f.Copies, model.Copy{Share: share.Name, Snapshot: name, Node: "any", Counts: true})
				continue
			}
			for _, replica := range row.GetReplicas() {
				sum, err := snapshotChecksum(share, r.snapshotDir(replica, snapshots[i]))
				if err != nil {
					return err
				}
				f.Copies = append(f.Copies, model.Copy{Share: share.Name, Snapshot: name, Node: replica.GetNode(), Counts: replica.GetState() != "out_of_sync", Sum: sum})
			}
			if replicas := row.GetReplicas(); share.IsSynchronous && r.hasRot() {
				if err := r.sumWithSpares(f.Copies[len(f.Copies)-len(replicas):], replicas, snapshots[i]); err != nil {
					return err
				}
			}
		}
	}
	return nil
}

func findShare(shares []*cairnv1.Share, id string) *cairnv1.Share {
	for _, share := range shares {
		if share.GetId() == id {
			return share
		}
	}
	return nil
}

func (r *run) snapshotDir(replica *cairnv1.Replica, snap *cairnv1.Snapshot) string {
	return r.world.Cluster.Server(replica.GetNode()).SnapshotDir(replica.GetId(), snap.GetId())
}

// collectDivergedRecords reads the diverged snapshots, which preserve unreplicated writes after a
// failover. It adds the checksums of their test records to f.
func (r *run) collectDivergedRecords(f *model.Final, shares []*cairnv1.Share, snapshots []*cairnv1.Snapshot) error {
	for i, share := range r.traffic.Shares() {
		for _, snap := range snapshots {
			if snap.GetShare() != share.ID || !snap.GetDiverged() {
				continue
			}
			for _, replica := range findShare(shares, share.ID).GetReplicas() {
				files, err := recordChecksums(share, r.snapshotDir(replica, snap))
				if err != nil {
					return err
				}
				for name, sum := range files {
					f.Shares[i].Kept[name] = sum
				}
			}
		}
	}
	return nil
}

// recordChecksums returns the checksums of the records in a snapshot of a file share or volume.
func recordChecksums(share *traffic.Share, dir string) (map[string]string, error) {
	if share.IsOnVolume {
		return nil, nil // It must lose no record, so a preserved one is no excuse.
	}
	if share.Protocol != cairn.ProtocolNBD && !share.IsSynchronous {
		return fileChecksums(dir)
	}
	disk, err := readVolumeSnapshot(dir)
	if disk == nil || err != nil {
		return nil, err
	}
	found := map[string]string{}
	for name, content := range traffic.RecordsOn(disk) {
		found[name] = traffic.Sum(content)
	}
	return found, nil
}

// readVolumeSnapshot returns the contents of a volume's snapshot, or nil if path does not exist.
func readVolumeSnapshot(path string) ([]byte, error) {
	if _, err := os.Stat(path); errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	return dir.ReadVolumeSnapshot(path)
}

// snapshotChecksum returns one checksum for a snapshot, or "" if dir does not exist.
func snapshotChecksum(share *traffic.Share, dir string) (string, error) {
	if share.Protocol != cairn.ProtocolNBD && !share.IsSynchronous && !share.IsOnVolume {
		return treeChecksum(dir)
	}
	disk, err := readVolumeSnapshot(dir)
	if disk == nil || err != nil {
		return "", err
	}
	return sparseChecksum(bytes.NewReader(disk))
}

// fileChecksums returns the checksums of all files below dir by path, or nil if dir does not exist.
func fileChecksums(dir string) (map[string]string, error) {
	root, err := os.OpenRoot(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	} else if err != nil {
		return nil, fmt.Errorf("snapshot: %w", err)
	}
	defer root.Close()
	files := map[string]string{}
	err = fs.WalkDir(root.FS(), ".", func(path string, entry fs.DirEntry, err error) error {
		if err != nil || !entry.Type().IsRegular() {
			return err
		}
		content, err := fs.ReadFile(root.FS(), path)
		files[path] = traffic.Sum(content)
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("snapshot %s: %w", dir, err)
	}
	return files, nil
}

// treeChecksum returns one checksum for all files below dir, or "" if dir does not exist.
func treeChecksum(dir string) (string, error) {
	files, err := fileChecksums(dir)
	if files == nil || err != nil {
		return "", err
	}
	var lines []string
	for name, sum := range files {
		lines = append(lines, name+" "+sum+"\n")
	}
	slices.Sort(lines)
	return traffic.Sum([]byte(strings.Join(lines, ""))), nil
}
