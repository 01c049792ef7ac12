package mirror

import (
	"fmt"
	"slices"

	"github.com/cairn-storage/cairn"
)

// cloneEra is the era in which a cloned volume got the data of its source. It precedes all terms.
const cloneEra Era = 1

// MarkCloned records that a replica durably equals the snapshot from which its volume was created.
// It then catches up like a member that has missed all writes of hosts. The replica must not have
// been opened since Format. Without the mark, or with a part of it, everything is compared.
func MarkCloned(file File, size int64) error {
	return markClone(file, size, func(h *header) { h.Settled, h.Summed = cloneEra, cloneEra })
}

// MarkSeeded is like MarkCloned for a mirror that is rebuilt, but settles no era. Its snapshot may have
// been rebuilt too, with guesses or lost blocks that only the record of changes knows.
func MarkSeeded(file File, size int64) error {
	return markClone(file, size, func(h *header) { h.IsPartial = true })
}

func markClone(file File, size int64, mark func(*header)) error {
	h, isValid, err := readHeader(file)
	if err != nil {
		return err
	}
	if !isValid || h.Size != 0 {
		return fmt.Errorf("metadata: is not that of a new replica: %w", cairn.ErrPrecondition)
	}
	// The stamps come first. Without them, an empty mirror would be sent nothing.
	stamps, err := openStampTable(file, defaultRegionSize, size, &h)
	if err != nil {
		return err
	}
	if err := stamps.merge(slices.Repeat([]Era{cloneEra}, len(stamps.all()))); err != nil {
		return err
	}
	mark(&h)
	return writeHeader(file, h)
}

// isUnchangedClone reports whether the replica has neither led nor followed since MarkCloned.
func (h *header) isUnchangedClone() bool {
	return h.Settled == cloneEra && h.Admitted == 0 && !h.IsPartial && !h.IsAltered
}
