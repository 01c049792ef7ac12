// Package traffic implements the clients of a chaos run. They exercise every kind of API resource,
// write numbered records to shares, follow events, and record everything in a history. A client
// uses a response only to choose its next request. The package depends on the API and the data
// protocols, but not on faults or on the expected responses.
package traffic

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/model"
)

// Record collects the history of all clients. It is safe for concurrent use.
type Record struct {
	began time.Time // start of the run, with wall and monotonic clock readings

	mu         sync.Mutex
	history    model.History
	unexpected []string
}

// NewRecord returns an empty Record whose clock starts now.
func NewRecord() *Record { return &Record{began: time.Now()} }

// Now returns the time since the start of the run.
func (r *Record) Now() time.Duration { return time.Since(r.began) }

// SinceStart converts a wall-clock time to the time since the start of the run.
func (r *Record) SinceStart(wall time.Time) time.Duration { return wall.Sub(r.began.Round(0)) }

// Fault adds an injected fault to the history.
func (r *Record) Fault(f model.Fault) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.history.Faults = append(r.history.Faults, f)
}

// History returns a copy of the recorded history.
func (r *Record) History() model.History {
	r.mu.Lock()
	defer r.mu.Unlock()
	h := r.history
	h.Operations, h.Acks, h.Faults, h.Holds = slices.Clone(h.Operations), slices.Clone(h.Acks), slices.Clone(h.Faults), slices.Clone(h.Holds)
	h.Volume.IOs, h.Volume.Attachments, h.Volume.Errors = slices.Clone(h.Volume.IOs), slices.Clone(h.Volume.Attachments), slices.Clone(h.Volume.Errors)
	h.Mounts.Locks, h.Mounts.Reads, h.Mounts.Errors = slices.Clone(h.Mounts.Locks), slices.Clone(h.Mounts.Reads), slices.Clone(h.Mounts.Errors)
	return h
}

// UnexpectedErrors returns the errors that no client should ever receive, such as internal errors.
func (r *Record) UnexpectedErrors() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.unexpected)
}

func (r *Record) addAck(a model.Ack) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.history.Acks = append(r.history.Acks, a)
}

func (r *Record) addLock(h model.Hold) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.history.Holds = append(r.history.Holds, h)
}

func (r *Record) updateVolume(update func(*model.VolumeHistory)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	update(&r.history.Volume)
}

func (r *Record) updateMounts(update func(*model.MountHistory)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	update(&r.history.Mounts)
}

// operationTimeout limits one operation, including the client library's retries.
const operationTimeout = 6 * time.Second

// runAndRecordOperation executes one operation through the call function and adds it to the
// history. The output is recorded only if the operation succeeds.
func (r *Record) runAndRecordOperation(ctx context.Context, op model.Operation, call func(ctx context.Context) (model.Output, error)) model.Operation {
	ctx, cancel := context.WithTimeout(ctx, operationTimeout)
	defer cancel()
	op.Call = r.Now()
	out, err := call(ctx)
	op.Return, op.Outcome, op.Output = r.Now(), model.Known, out
	if err != nil {
		op.Output = model.Output{}
		op.Output.Refusal, op.Outcome = classifyError(err)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if err != nil && op.Outcome == model.Known && op.Output.Refusal == "" {
		r.unexpected = append(r.unexpected, op.String()+": "+err.Error())
		op.Outcome = model.Unknown
	}
	r.history.Operations = append(r.history.Operations, op)
	return op
}

// expectedErrors are the rejections that a client can get if it does not wait for its earlier
// requests to complete.
var expectedErrors = []error{
	cairn.ErrNotFound, cairn.ErrExists, cairn.ErrBusy, cairn.ErrPrecondition, cairn.ErrInUse, cairn.ErrInvalid, cairn.ErrQuota, cairn.ErrCapacity,
	cairn.ErrNoSpace, cairn.ErrUnavailable, cairn.ErrStale,
	// A node whose tools hang returns ErrNotSupported, for example because it cannot fence an NFS
	// share.
	cairn.ErrNotSupported,
}

// carriedOut is the message text of a "not found" error that follows a successful request: the
// resource was deleted before the server could return it. Such an error is not a rejection. The
// request's result is unavailable, so its outcome counts as unknown.
const carriedOut = "the request was carried out"

// classifyError reports whether the outcome of a failed operation is known. If the server rejected
// the request without changing anything, it also returns the text of the sentinel error. An empty
// text with a known outcome means an unexpected error.
func classifyError(err error) (string, model.Outcome) {
	for _, ambiguous := range []error{cairn.ErrUnknownOutcome, cairn.ErrTimeout, context.DeadlineExceeded, context.Canceled} {
		if errors.Is(err, ambiguous) {
			return "", model.Unknown
		}
	}
	if strings.Contains(err.Error(), carriedOut) {
		return "", model.Unknown
	}
	for _, sentinel := range expectedErrors {
		if errors.Is(err, sentinel) {
			return sentinel.Error(), model.Known
		}
	}
	return "", model.Known
}
