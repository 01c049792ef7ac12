package mirror

import (
	"fmt"
	"slices"

	"github.com/cairn-storage/cairn"
)

// History returns the age of the replica's data.
func (r *Replica) History() cairn.ReplicaHistory { return r.state().History }

// Term returns the highest term that the replica has seen. It rejects all lower ones.
func (r *Replica) Term() uint64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.term
}

// ReadHistory returns the history of a replica that is not open, and its volume if that is known.
func ReadHistory(file File, size int64) (cairn.ReplicaHistory, cairn.ShareID, error) {
	h, isValid, err := readHeader(file)
	if err != nil || !isValid {
		return cairn.ReplicaHistory{Changed: 1}, "", err // as openStampTable would leave it
	}
	stamps := make([]byte, (geometry(defaultRegionSize).regionAt(max(size, 1)-1)+1)*stampSize)
	if _, err := file.ReadAt(stamps, stampsOffset); err != nil {
		return cairn.ReplicaHistory{}, "", fmt.Errorf("read stamps: %w", err)
	}
	h.IsPartial = h.IsPartial || size < h.Size
	return h.history(parseStamps(stamps)), h.Volume, nil
}

// history does not use h.Term, which a mere query raises.
func (h *header) history(stamps []Era) cairn.ReplicaHistory {
	admitted := Era(max(h.Admitted, h.Joined))
	changed := slices.Max(append(stamps, firstEra(admitted.term())))
	term := max(changed, h.Settled).term()
	history := cairn.ReplicaHistory{
		Term: term, Settled: uint64(h.Settled), Changed: uint64(changed), IsSource: term != 0 && admitted == firstEra(term),
		IsPartial: h.IsPartial || admitted == 0 && !h.IsUntracked,
	}
	if h.IsAltered {
		history.Settled = 0
	}
	return history
}

// isRolledBack reports whether a member or eligible replica lacks changes that another one has
// settled. Its disk must then be an earlier image. The other one has all of its writes on disk.
func isRolledBack(h, other cairn.ReplicaHistory) bool {
	return h.IsKnown() && h.Changed < other.Changed && max(h.Changed, h.Settled) < other.Settled
}
