package mirror

import (
	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/block"
	"github.com/cairn-storage/cairn/internal/block/changes"
	"github.com/cairn-storage/cairn/internal/block/checksum"
)

// No mirror has the snapshot that the primary takes for a backup or a copy. But a member's live volume
// has the same data wherever the records of changes show no difference, so it can vote there.

// canUseLiveVoters reports whether members may vote on a snapshot that none of them has.
func (s *source) canUseLiveVoters() bool {
	if !s.isForCaller || s.Changes() == nil {
		return false
	}
	uncertain, _ := s.Uncertain()
	return len(uncertain) > 0
}

// votedVersion returns the version that the voters read.
func (s *resolution) votedVersion() cairn.SnapshotID {
	if s.hasLiveVoters {
		return ""
	}
	return s.from.id
}

// dropChangedVotes makes the voters abstain where they may differ from the snapshot. It must follow
// their votes: a change is recorded before it starts, so the records then have all that those saw.
func (s *resolution) dropChangedVotes() error {
	for _, v := range s.voters {
		changed, err := s.findChanges(v.link)
		if err != nil {
			return err
		}
		v.abstains = changed
		for i := range v.blocks {
			if changed.Contains(s.offsetOf(i)) {
				v.blocks[i] = checksum.Block{Actual: checksum.None, Expected: checksum.None}
			}
		}
	}
	return nil
}

func (s *resolution) findChanges(l *link) (changed block.Ranges, _ error) {
	live, err := l.openRecord()
	if live == nil {
		return block.Ranges{s.Range}, err
	}
	for d, err := range changes.Diff(s.p.ctx, s.from.Changes(), live, s.Range) {
		if err != nil {
			return nil, err
		}
		changed = block.Union(changed, d.Ranges)
	}
	return changed, nil
}
