package drivers

import "context"

// Capturer is implemented by pools without Info.AtomicSnapshots that need writes paused for only a
// small part of a snapshot's creation.
type Capturer interface {
	// CaptureSnapshot is Snapshotter.CreateSnapshot for a replica that clients are writing to. The
	// snapshot has the data as of the pause. It is ready and durable when CaptureSnapshot succeeds.
	// An incomplete snapshot of the same ID is discarded.
	CaptureSnapshot(ctx context.Context, spec CaptureSpec) (SnapshotObject, error)
}

// CaptureSpec holds the parameters of Capturer.CaptureSnapshot.
type CaptureSpec struct {
	SnapshotRequest
	// Exclusive has the meaning of CreateSpec.Exclusive.
	Exclusive bool
	// Pause waits for the writes in progress, and blocks new ones until resume is called. The pool
	// calls it once, when it has done all the work that it can do in advance, or not at all if the
	// snapshot exists or the call fails first. An error from resume means that writes may have
	// continued earlier. The pool then discards the snapshot.
	Pause func() (resume func() error, err error)
}
