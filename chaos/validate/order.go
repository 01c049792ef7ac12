package validate

import (
	"fmt"
	"slices"

	"github.com/cairn-storage/cairn/chaos/model"
)

// InOrder checks that the record numbers have no gaps from 1 on, and returns the highest. One
// writer sends each record only after the previous one was acknowledged, so a consistent snapshot
// contains a prefix of them.
func InOrder(records []int64) (newest int64, err error) {
	sorted := slices.Compact(slices.Sorted(slices.Values(records)))
	for i, n := range sorted {
		if n != int64(i)+1 {
			return sorted[len(sorted)-1], fmt.Errorf("it holds record %d, and not record %d, which was answered before it was sent", sorted[len(sorted)-1], i+1)
		}
	}
	return int64(len(sorted)), nil
}

// GroupSnapshotsConsistent checks that no group snapshot contains a record without all earlier
// records.
func GroupSnapshotsConsistent(cuts []model.GroupCut) []Violation {
	var found []Violation
	for _, cut := range cuts {
		if _, err := InOrder(cut.Records); err != nil {
			found = append(found, newViolation("group snapshot "+cut.Snapshot, "%v", err))
		}
	}
	return found
}
