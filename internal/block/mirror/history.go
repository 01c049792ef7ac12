package mirror

import (
	"errors"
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
	stamps, _, err := readStamps(file, &h, geometry(defaultRegionSize).regionCount(size))
	if errors.Is(err, errStampsLost) {
		return cairn.ReplicaHistory{Changed: 1}, h.Volume, nil
	} else if err != nil {
		return cairn.ReplicaHistory{}, "", err
	}
	h.IsPartial = h.IsPartial || size < h.Size || h.File == replacedFile
	return h.history(slices.Max(stamps)), h.Volume, nil
}

// countStamped returns the number of regions below a size that durably have a stamp.
func (t *stampTable) countStamped(size int64) int {
	stamps := t.all()
	return len(slices.DeleteFunc(stamps[:min(len(stamps), t.regionCount(size))], func(e Era) bool { return e == 0 }))
}

// isStamped reports whether the region of an offset may ever have changed.
func (t *stampTable) isStamped(offset int64) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	region := t.regionAt(offset)
	return region >= len(t.durable) || t.durable[region] != 0
}

// history does not use h.Term, which a mere query raises.
func (h *header) history(newestStamp Era) cairn.ReplicaHistory {
	admitted := Era(max(h.Admitted, h.Joined))
	changed := max(newestStamp, firstEra(admitted.term()))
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
