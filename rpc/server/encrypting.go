package server

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// checkSpaceForEncryption rejects an encryption in place that would fill a pool. It could neither be
// completed nor undone.
func (s *Server) checkSpaceForEncryption(ctx context.Context, v *fsm.View, share *cairn.Share) error {
	var usage *pb.Usage
	wanted, needed := make(usageQueries), share.Size
	wanted.addQuery(v.Replica(share.Active), "", &usage)
	if s.fetchUsage(ctx, v, wanted); usage != nil {
		needed = min(needed, usage.GetBytes())
	}
	for r := range v.ReplicasOf(share.ID) {
		if free := s.cfg.PoolFree(r.Pool); r.Want.Presence == cairn.Present && free >= 0 && free < needed {
			return fmt.Errorf("%s: needs up to %s more while it is being encrypted, and pool %s has only %s free; extend the pool, or move the replica: %w",
				share.Ref(), cairn.FormatSize(needed), poolName(v, r.Pool), cairn.FormatSize(free), cairn.ErrCapacity)
		}
	}
	return nil
}

// encryptionNotes says what an encryption in place needs, and where it leaves plaintext. v is the state
// before the request.
func encryptionNotes(v *fsm.View, share *cairn.Share) []string {
	notes := []string{"until it is encrypted, its pools store its data twice, and it gets no snapshots or backups; save the cluster's state, which has the new key"}
	for _, place := range plaintextCopies(v, share) {
		notes = append(notes, "warning: plaintext remains in "+place)
	}
	var pools []string
	for r := range v.ReplicasOf(share.ID) {
		pools = append(pools, poolName(v, r.Pool))
	}
	slices.Sort(pools)
	return append(notes, fmt.Sprintf("warning: plaintext remains in the freed blocks of its pools (%s), and of any that had a replica or standby; "+
		"to remove it, move the replicas afterwards, and erase those disks", strings.Join(pools, ", ")))
}

// plaintextOf returns where a share that was encrypted in place may still have plaintext.
func plaintextOf(v *fsm.View, share *cairn.Share) []string {
	switch e := v.EncryptionOf(share.ID); e.Stage {
	case cairn.EncryptionRunning:
		return slices.Concat([]string{fmt.Sprintf("its data, of which the encryption has covered %d%%", e.Percent)}, plaintextCopies(v, share), []string{"the freed blocks of its pools"})
	case cairn.EncryptionComplete:
		return append(plaintextCopies(v, share), "the freed blocks of the pools that had it until "+formatTimestamp(e.Since)+", or an older snapshot")
	}
	return nil
}

// plaintextCopies describes the snapshots, clones and sources of a share that are not encrypted. It
// names only those of the share's project.
func plaintextCopies(v *fsm.View, share *cairn.Share) (places []string) {
	var snapshots, clones []string
	for snap := range v.SnapshotsOf(share.ID) {
		if snap.Key != "" && !snap.IsPartlyEncrypted {
			continue
		}
		snapshots = append(snapshots, snap.Name)
		for clone := range v.SharesFrom(snap.ID) {
			if clone.Project == share.Project && !clone.IsEncrypted() {
				clones = append(clones, clone.Name)
			}
		}
	}
	if len(snapshots) > 0 {
		places = append(places, "its older snapshots, to which it cannot be reverted: "+listSome(snapshots))
	}
	if len(clones) > 0 {
		places = append(places, "their clones: "+listSome(clones))
	}
	if share.Source != "" {
		places = append(places, "the source that it was cloned from")
	}
	// The state cannot name these: a copy has no link to it, and a clone loses that with its snapshot.
	return append(places, "any unencrypted copy, restored backup, or clone of a deleted snapshot")
}

// listSome names the first few items.
func listSome(names []string) string {
	const limit = 5
	if len(names) <= limit {
		return strings.Join(names, ", ")
	}
	return fmt.Sprintf("%s and %d more", strings.Join(names[:limit], ", "), len(names)-limit)
}
