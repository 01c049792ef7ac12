package traffic

import (
	"context"
	"strings"
	"time"

	"github.com/cairn-storage/cairn/chaos/model"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// watcher follows the cluster's events, and resumes after the last one whenever its stream breaks.
type watcher struct {
	worker
	stream model.Stream
	seen   uint64
}

// followUntilDone follows events until ctx is done.
func (w *watcher) followUntilDone(ctx context.Context) {
	for w.sleepBetweenOps(ctx) {
		w.followEvents(ctx, func() bool { return ctx.Err() == nil })
	}
}

// catchUp follows events until the watcher has received the newest one.
func (w *watcher) catchUp(ctx context.Context) error {
	for {
		resp, err := w.api.Events().ListEvents(ctx, &cairnv1.ListEventsRequest{Project: "*", After: w.seen, PageSize: 1})
		if err == nil {
			w.stream.Newest = resp.GetNewest()
			ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
			w.followEvents(ctx, func() bool { return w.seen < w.stream.Newest })
			cancel()
			if w.seen >= w.stream.Newest {
				return nil
			}
		}
		if !w.sleepBetweenOps(ctx) {
			return err
		}
	}
}

func (w *watcher) followEvents(ctx context.Context, shouldContinue func() bool) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := w.api.Events().FollowEvents(ctx, &cairnv1.FollowEventsRequest{After: w.seen, Project: "*"})
	for err == nil && shouldContinue() {
		var next *cairnv1.FollowEventsResponse
		if next, err = stream.Recv(); err == nil {
			w.recordEvent(next)
		}
	}
}

func (w *watcher) recordEvent(next *cairnv1.FollowEventsResponse) {
	if e := next.GetEvent(); e != nil {
		at, err := time.Parse(time.RFC3339Nano, e.GetAt())
		if err != nil {
			at = time.Time{} // Use the zero time for an unparsable timestamp, so that it stands out in the report.
		}
		message := e.GetMessage()
		if !strings.HasPrefix(e.GetResource(), "volume/") {
			// The events of a volume's parts call it a share once it is deleted.
			message = strings.Replace(message, "volume ", "share ", 1)
		}
		w.stream.Events = append(w.stream.Events, model.Event{
			Seq: e.GetSeq(), Index: e.GetIndex(), At: w.SinceStart(at), Kind: e.GetKind(), Project: e.GetProject(), Resource: e.GetResource(), Message: message,
		})
	}
	w.seen = max(w.seen, next.GetSeq())
}
