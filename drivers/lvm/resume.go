package lvm

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// A stream contains a volume's blocks in ascending order, so a single offset describes its
// progress. The tag cairn.at of the incomplete volume stores that offset, and all data before it is
// durable. The tag is written when a stream is interrupted, and periodically in case the process
// crashes.

// checkpointInterval is the number of bytes between two updates of the tag cairn.at.
const checkpointInterval = 4 << 30

// Partial returns the resume token and the snapshot ID of an interrupted stream. The token contains
// the offset reached and the base.
func (p *Pool) Partial(ctx context.Context, id cairn.ReplicaID) (token string, snap cairn.SnapshotID, err error) {
	_, err = runReadOnlyCall(ctx, p.store, id, "partial", func(o *op) (struct{}, error) {
		f, err := o.findReplica()
		if errors.Is(err, cairn.ErrNotFound) {
			return struct{}{}, nil
		}
		for _, v := range append([]volume{f.head}, f.snapshots...) {
			if v.tags["state"] == stateCreating && v.tags["at"] != "" {
				token, snap = v.tags["at"]+"+"+v.tags["base"], cairn.SnapshotID(v.tags["receiving"])
			}
		}
		return struct{}{}, err
	})
	return token, snap, err
}

// resumeOffset returns the offset at which to resume sending. It is 0 if the partial data came from
// a different base and is therefore useless.
func resumeOffset(spec drivers.SendSpec) (int64, error) {
	if spec.Resume == "" {
		return 0, nil
	}
	at, base, ok := strings.Cut(spec.Resume, "+")
	from, err := strconv.ParseInt(at, 10, 64)
	switch {
	case !ok || err != nil || from < 0:
		return 0, fmt.Errorf("resume token %.40q: was not issued by this driver: %w", spec.Resume, cairn.ErrInvalid)
	case base != string(spec.Base):
		return 0, nil
	}
	return from, nil
}

// isContinuationOf reports whether the stream resumes exactly where the incomplete volume ends.
func (s *streamReader) isContinuationOf(v volume) bool {
	return s.From > 0 && v.tags["state"] == stateCreating && v.tags["at"] == strconv.FormatInt(s.From, 10) &&
		v.tags["receiving"] == string(s.Snapshot) && v.tags["base"] == string(s.Base)
}

// saveResumeOffset flushes the volume and then records the stream's offset in its tags.
func (o *op) saveResumeOffset(v *volume, f *os.File, s *streamReader, at int64) error {
	if err := o.runModifyingStep("flush", f.Sync); err != nil {
		return err
	}
	return o.setTags(v, "at="+strconv.FormatInt(at, 10), "receiving="+string(s.Snapshot), "base="+string(s.Base))
}
