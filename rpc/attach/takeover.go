package attach

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const (
	// takeoverWait is how long a relay waits for its takeover to be confirmed, before it reconnects.
	takeoverWait = time.Second
	// aloneInterval is how often an incoming host checks whether the other hosts have left.
	aloneInterval = 2 * time.Second
	// TakeoverTimeout is how long an incoming host may remain so after the other hosts have left.
	// One that takes longer has crashed, or cannot reach the cluster.
	TakeoverTimeout = attemptTimeout + 2*aloneInterval
)

// takeOver asks the cluster to let this incoming host write. It retries until the cluster has agreed
// or the attachment is gone, because the write cannot continue otherwise.
func (r *Relay) takeOver(ctx context.Context) {
	if r.takeoverStart.IsZero() {
		r.takeoverStart = time.Now()
	} else if !r.pauseTakeover(ctx) { // The server has not applied the earlier request yet.
		return
	}
	for isLogged := false; ; {
		attempt, cancel := context.WithTimeout(ctx, attemptTimeout)
		err := r.requestTakeover(attempt)
		cancel()
		if err == nil || errors.Is(err, cairn.ErrNotFound) || ctx.Err() != nil {
			return
		}
		if !isLogged {
			slog.Warn("writes wait until this host can take the volume over", "volume", r.Volume, "err", err)
			isLogged = true
		}
		r.reloadAfterFailure(ctx)
		if !r.pauseTakeover(ctx) {
			return
		}
	}
}

// pauseTakeover waits between two requests, and returns false if ctx is done first.
func (r *Relay) pauseTakeover(ctx context.Context) bool {
	select {
	case <-time.After(retryInterval(time.Since(r.takeoverStart))):
		return true
	case <-ctx.Done():
		return false
	}
}

func (r *Relay) requestTakeover(ctx context.Context) error {
	all, err := r.listAttachments(ctx)
	if err != nil {
		return err
	}
	own, err := r.selectAttachment(all)
	if err != nil {
		return err
	}
	cluster := r.cluster.Load()
	response, err := cluster.Volumes().AttachVolume(ctx, &pb.AttachVolumeRequest{Volume: r.Volume, Host: own.GetHost(), TakeOver: r.Attachment})
	if err != nil {
		return err
	}
	// Another task can delay this one although the server has applied the change. The next handshake
	// decides, so the result of the wait does not matter.
	ctx, cancel := context.WithTimeout(ctx, takeoverWait)
	defer cancel()
	_, _ = cluster.WaitTask(ctx, response.GetTask(), nil)
	return nil
}

// takeOverWhenAlone takes the volume over once the other hosts have left, even if the guest does not
// write. That distinguishes the target of a completed migration from one that has crashed.
func (r *Relay) takeOverWhenAlone(ctx context.Context) {
	for sleep(ctx, aloneInterval) == nil {
		attempt, cancel := context.WithTimeout(ctx, attemptTimeout)
		isDone := r.tryTakeoverAlone(attempt)
		cancel()
		if isDone {
			return
		}
	}
}

// tryTakeoverAlone reports whether no further attempt is needed. After an error, one is.
func (r *Relay) tryTakeoverAlone(ctx context.Context) (isDone bool) {
	all, err := r.listAttachments(ctx)
	if err != nil {
		return false
	}
	own, err := r.selectAttachment(all)
	if err != nil || !own.GetIncoming() || own.GetLevel() != string(cairn.AccessRW) {
		return true
	}
	isOther := func(a *pb.Attachment) bool { return a != own && !cairn.RuleState(a.GetState()).Denied() }
	return !slices.ContainsFunc(all, isOther) && r.requestTakeover(ctx) == nil
}
