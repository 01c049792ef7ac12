package scenarios

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"strings"

	"github.com/cairn-storage/cairn/chaos/traffic"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// A spare is addressed by its checksum. So a scrub cannot repair a snapshot's block that has lost its
// checksum too, through more damage or a partial write. The cluster rebuilds such a replica later.
// internal/block/checksum/DESIGN.md describes this layout, which covers the first 256 MiB.
const (
	sumSize                   = 4
	firstSumsAt, secondSumsAt = 128 << 10, 384 << 10
	noSum                     = 1<<31 - 1 // also the mask that removes the mark of a lost block
)

// scrubAfterRot is World.Scrub, but accepts a report of damaged snapshots if lost checksums explain
// all that differs on the disks.
func (r *run) scrubAfterRot(ctx context.Context, volume *traffic.Share) error {
	failure := r.world.Scrub(ctx)
	if failure == nil || !strings.Contains(failure.Error(), "could not repair all snapshots") {
		return failure
	}
	share, shareErr := r.world.API.Shares().GetShare(ctx, &cairnv1.GetShareRequest{Share: volume.ID})
	snapshots, err := r.world.API.Snapshots().ListSnapshots(ctx, &cairnv1.ListSnapshotsRequest{Share: volume.ID})
	if err := errors.Join(shareErr, err); err != nil {
		return err
	}
	lost := 0
	for _, snapshot := range snapshots.GetSnapshots() {
		all, err := r.readCopies(share.GetShare().GetReplicas(), snapshot)
		if err != nil {
			return err
		}
		lost += replaceBlocksWithLostSums(all)
		if applySpares(all); !areEqual(all) {
			return failure
		}
	}
	if lost == 0 {
		return failure
	}
	r.logf("blocks of snapshots that were damaged with their checksums, and wait for a rebuild: %d", lost)
	r.hasLostSums = true
	return nil
}

func areEqual(all map[int]repairedSnapshot) bool {
	sums := map[string]bool{}
	for _, one := range all {
		sums[traffic.Sum(one.disk)] = true
	}
	return len(sums) <= 1
}

// replaceBlocksWithLostSums gives each block without a checksum the contents of a replica that has one.
// It returns how many blocks it has changed.
func replaceBlocksWithLostSums(all map[int]repairedSnapshot) (count int) {
	for _, one := range all {
		for _, other := range all {
			for at := 0; at+spareSize <= min(len(one.disk), len(other.disk)); at += spareSize {
				if own, good := one.disk[at:][:spareSize], other.disk[at:][:spareSize]; one.hasLostSum(at) && !other.hasLostSum(at) && !bytes.Equal(own, good) {
					copy(own, good)
					count++
				}
			}
		}
	}
	return count
}

// hasLostSum reports whether the two copies of a block's checksum differ, or are both void.
func (s repairedSnapshot) hasLostSum(offset int) bool {
	at := offset / spareSize * sumSize
	if secondSumsAt+at+sumSize > len(s.sums) {
		return false
	}
	first, second := binary.BigEndian.Uint32(s.sums[firstSumsAt+at:])&noSum, binary.BigEndian.Uint32(s.sums[secondSumsAt+at:])&noSum
	return first != second || first == noSum
}
