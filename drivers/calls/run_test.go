package calls

import (
	"context"
	"errors"
	"io"
	"os"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// TestErrorsNameOperationAndWrapSentinel checks that each error names the replica or pool and the
// operation, and wraps the sentinel for its cause.
func TestErrorsNameOperationAndWrapSentinel(t *testing.T) {
	c := Calls{Pool: "p1"}
	unavailable := errors.Join(cairn.ErrUnavailable, syscall.EBUSY)
	tests := []struct {
		name  string
		id    cairn.ReplicaID
		cause error
		want  error
		text  string
	}{
		{"full", "r1", &os.PathError{Op: "write", Path: "/x", Err: syscall.ENOSPC}, cairn.ErrNoSpace, "replica r1: look: "},
		{"over quota", "r1", syscall.EDQUOT, cairn.ErrNoSpace, "replica r1: look: "},
		{"busy", "r1", syscall.EBUSY, cairn.ErrInUse, "replica r1: look: "},
		{"cancelled", "r1", context.Canceled, cairn.ErrUnknownOutcome, "replica r1: look: "},
		{"deadline exceeded", "r1", context.DeadlineExceeded, cairn.ErrTimeout, "replica r1: look: outcome unknown, check before trying again: "},
		{"has a sentinel", "r1", unavailable, cairn.ErrUnavailable, "replica r1: look: " + unavailable.Error()},
		{"unclassified error", "r1", syscall.EIO, syscall.EIO, "replica r1: look: " + syscall.EIO.Error()},
		{"pool-level call", "", syscall.EIO, syscall.EIO, "pool p1: look: " + syscall.EIO.Error()},
		{"bad ID", "../r1", nil, cairn.ErrInvalid, "replica"},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			_, err := Inspect(t.Context(), &c, tt.id, "look", func() (int, error) { return 0, tt.cause })
			if !errors.Is(err, tt.want) || !errors.Is(err, tt.cause) && tt.cause != nil || !strings.HasPrefix(err.Error(), tt.text) {
				t.Errorf("%v; want %v, and %q", err, tt.want, tt.text)
			}
		})
	}
	if _, err := Change(t.Context(), &c, "", "change", func() (int, error) { return 0, nil }); !errors.Is(err, cairn.ErrInvalid) {
		t.Errorf("Change(empty replica ID) = %v", err)
	}
}

// TestMutationBlocksOnlyOtherMutations checks that a Change in progress blocks another Change, but
// not Inspect or RunUnlocked.
func TestMutationBlocksOnlyOtherMutations(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := Calls{Pool: "p1"}
		resume := make(chan struct{})
		hang := func() (int, error) { <-resume; return 0, nil }
		go func() { _, _ = Change(t.Context(), &c, "r1", "change", hang) }()
		synctest.Wait()
		tests := []struct {
			name  string
			call  func(context.Context, *Calls, cairn.ReplicaID, string, func() (int, error)) (int, error)
			waits bool
		}{
			{"change", Change[int], true},
			{"look", Inspect[int], false},
			{"beside", RunUnlocked[int], false},
		}
		for _, tt := range tests {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			_, err := tt.call(ctx, &c, "r1", tt.name, func() (int, error) { return 0, nil })
			if cancel(); errors.Is(err, cairn.ErrTimeout) != tt.waits {
				t.Errorf("%s during a Change: %v", tt.name, err)
			}
		}
		close(resume)
		c.Wait()
	})
}

func TestStatAccountsForAbandonedChange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := Calls{Pool: "p1"}
		var exists atomic.Bool
		stat := func(timeout time.Duration) (drivers.Object, error) {
			ctx, cancel := context.WithTimeout(t.Context(), timeout)
			defer cancel()
			return Stat(ctx, &c, "r1", func() (drivers.Object, error) {
				if !exists.Load() {
					return drivers.Object{}, cairn.ErrNotFound
				}
				return drivers.Object{ID: "r1"}, nil
			})
		}
		// abandonCreate leaves a Change running that creates the replica after a minute.
		abandonCreate := func() {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			_, _ = Change(ctx, &c, "r1", "create", func() (int, error) { <-time.After(time.Minute); exists.Store(true); return 0, nil })
		}
		abandonCreate()
		if _, err := stat(time.Second); !errors.Is(err, cairn.ErrTimeout) || errors.Is(err, cairn.ErrNotFound) {
			t.Errorf("Stat of an absent replica during the Change: %v; want a timeout", err)
		}
		if object, err := stat(time.Hour); err != nil || object.Busy {
			t.Errorf("Stat that outlasts the Change = %+v, %v; want an idle replica", object, err)
		}
		abandonCreate()
		if object, err := stat(time.Second); err != nil || !object.Busy {
			t.Errorf("Stat of an existing replica during the Change = %+v, %v; want a busy replica", object, err)
		}
		c.Wait()
	})
}

// TestSendStopsWritingAfterTimeout checks that a send which outlives its caller cannot write to the
// caller's stream.
func TestSendStopsWritingAfterTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := Calls{Pool: "p1"}
		resume := make(chan struct{})
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		var sent strings.Builder
		err := Send(ctx, &c, "r1", "send", &sent, func(w io.Writer) error {
			if _, err := io.WriteString(w, "in time"); err != nil {
				t.Errorf("write: %v", err)
			}
			<-resume
			if _, err := io.WriteString(w, "too late"); !errors.Is(err, io.ErrClosedPipe) {
				t.Errorf("write after Send has returned: %v", err)
			}
			return nil
		})
		if !errors.Is(err, cairn.ErrTimeout) {
			t.Errorf("Send: %v", err)
		}
		close(resume)
		c.Wait()
		if sent.String() != "in time" {
			t.Errorf("sent %q", &sent)
		}
	})
}

func TestUndoKeepsOriginalError(t *testing.T) {
	cause, failure := errors.New("cause"), errors.New("failure")
	if err := Undo(t.Context(), cause, func() error { return failure }); !errors.Is(err, cause) || !strings.Contains(err.Error(), "failure") {
		t.Errorf("Undo that fails: %v", err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := Undo(ctx, cause, func() error { t.Error("Undo ran the cleanup after the context was cancelled"); return nil }); !errors.Is(err, cause) {
		t.Errorf("Undo(cancelled context) = %v", err)
	}
}
