package scenarios

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/fault"
	"github.com/cairn-storage/cairn/chaos/model"
	"github.com/cairn-storage/cairn/chaos/traffic"
	"github.com/cairn-storage/cairn/drivers/image"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// A scrub cannot rewrite a snapshot, so it stores spare blocks in the replica's metadata.
// internal/block/mirror/DESIGN.md describes this layout.
const (
	spareCount   = 500
	spareKeySize = 12
	spareSize    = 4096
	sparesOffset = fault.SpareIndexOffset + 2*spareSize
)

// repairedSnapshot is one replica's copy of a snapshot, its file of checksums, and that replica's
// spares by offset.
type repairedSnapshot struct {
	disk   []byte
	spares map[int][][]byte
	sums   []byte
}

// sumWithSpares replaces the sums of a snapshot's copies, one for each replica, with those of their
// repaired contents.
func (r *run) sumWithSpares(copies []model.Copy, replicas []*cairnv1.Replica, snapshot *cairnv1.Snapshot) error {
	all, err := r.readCopies(replicas, snapshot)
	if err != nil {
		return err
	}
	if r.hasLostSums {
		replaceBlocksWithLostSums(all)
	}
	applySpares(all)
	for i, one := range all {
		copies[i].Sum = traffic.Sum(one.disk)
	}
	return nil
}

// readCopies returns a snapshot on the replicas that are in sync and have it, by their index.
func (r *run) readCopies(replicas []*cairnv1.Replica, snapshot *cairnv1.Snapshot) (map[int]repairedSnapshot, error) {
	all := map[int]repairedSnapshot{}
	for i, replica := range replicas {
		if replica.GetState() == string(cairn.ReplicaOutOfSync) {
			continue
		}
		server := r.world.Cluster.Server(replica.GetNode())
		disk, diskErr := readVolumeSnapshot(r.snapshotDir(replica, snapshot))
		sums, sumsErr := readVolumeSnapshot(server.SnapshotDir(fault.MirrorSumsPrefix+replica.GetId(), snapshot.GetId()))
		spares, err := readSpares(image.Path(filepath.Join(server.PoolFiles(), fault.MirrorMetadataPrefix+replica.GetId(), "data")))
		if err := errors.Join(diskErr, sumsErr, err); err != nil {
			return nil, err
		}
		if disk != nil {
			all[i] = repairedSnapshot{disk, spares, sums}
		}
	}
	return all, nil
}

func readSpares(path string) (map[int][][]byte, error) {
	metadata, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	if len(metadata) < sparesOffset+spareCount*spareSize {
		return nil, fmt.Errorf("%s: is truncated", path)
	}
	spares := map[int][][]byte{}
	for slot := range spareCount {
		if end := int(binary.BigEndian.Uint64(metadata[fault.SpareIndexOffset+slot*spareKeySize:])); end >= spareSize {
			spares[end-spareSize] = append(spares[end-spareSize], metadata[sparesOffset+slot*spareSize:][:spareSize])
		}
	}
	return spares, nil
}

// applySpares applies each spare whose contents all replicas have, in the snapshot or as a spare.
// So damage without a matching spare remains a difference.
func applySpares(all map[int]repairedSnapshot) {
	for _, owner := range all {
		for at, spares := range owner.spares {
			if i := slices.IndexFunc(spares, func(spare []byte) bool { return isOnAllReplicas(all, at, spare) }); i >= 0 {
				for _, one := range all {
					copy(one.disk[at:], spares[i])
				}
			}
		}
	}
}

func isOnAllReplicas(all map[int]repairedSnapshot, at int, block []byte) bool {
	isSame := func(data []byte) bool { return bytes.HasPrefix(data, block) }
	for _, one := range all {
		if at >= len(one.disk) || !isSame(one.disk[at:]) && !slices.ContainsFunc(one.spares[at], isSame) {
			return false
		}
	}
	return true
}
