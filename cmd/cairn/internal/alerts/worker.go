package alerts

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
)

const (
	// The pause after a failure doubles from minRetry to maxRetry, or to maxCheckRetry if no message waits.
	minRetry      = 2 * time.Second
	maxRetry      = 30 * time.Second
	maxCheckRetry = 5 * time.Minute
	// rejectionPause follows a mail server's rejection. fail2ban blocks an address, which all nodes
	// may share, after five failures in ten minutes.
	rejectionPause = 10 * time.Minute
	// followerDelay lets the leader check a mail server first, and report a rejected login.
	followerDelay = 22 * time.Second

	heartbeatInterval = time.Minute
	mailCheckInterval = time.Hour
	// ownFailureTime is how long after a failure a target is not notified of failing targets. The
	// message would arrive when it is obsolete.
	ownFailureTime = 2 * maxCheckRetry
	// relayDelay is how long a follower leaves a port fault to the leader, beyond startDelay.
	relayDelay = maxWait + 10*time.Second
)

// stream reports the problems of one ledger.
type stream struct {
	ledger    ledger
	reported  problems // nil until it is loaded
	isUnsaved bool
	saveErr   error
	savedAt   time.Time // time of the last attempt
	debouncer debouncer
	pending   *Message // is retried, so that a problem that ends meanwhile is still reported
	next      problems // replaces reported once pending is accepted
}

// worker serves one target. Only its own goroutine uses it, so a target that hangs delays no other.
type worker struct {
	service *Service
	name    string
	kind    cairn.AlertKind // empty for a webhook of the node's file
	send    sendFunc
	// shared is the leader's stream. own has what the leader cannot report, or everything if kind is empty.
	shared, own stream
	term        uint64 // the term in which shared was loaded
	// unreportedSince is the time since which this follower knows of a port fault, and the target does not.
	unreportedSince time.Time

	startedAt time.Time
	err       error // of the last attempt
	failedAt  time.Time
	triedAt   time.Time
	pause     time.Duration
	rejectErr error // of the last message, if only some recipients got it

	test     failedTest
	testErr  error
	testedAt time.Time
}

// step acts on an observation, and returns why the target fails.
func (w *worker) step(ctx context.Context, o *Observation) error {
	if w.startedAt.IsZero() {
		w.startedAt = time.Now()
	}
	if w.kind != cairn.AlertHeartbeat {
		w.runStreams(ctx, o)
	}
	switch {
	case w.own.pending != nil || w.shared.pending != nil:
	case w.kind == cairn.AlertHeartbeat && o.LeaderTerm != 0:
		w.contact(ctx, heartbeatInterval)
	case w.kind == cairn.AlertMail && o.IsVoter: // Any voter may have to send the next message.
		if !w.leavesCheckToLeader(o) {
			w.contact(ctx, mailCheckInterval)
		}
	default:
		w.err, w.pause = nil, 0
	}
	var testErr error
	if w.kind == cairn.AlertWebhook {
		testErr = w.repeatFailedTest(ctx)
	}
	return cmp.Or(w.err, w.rejectErr, testErr, w.own.saveErr, w.shared.saveErr)
}

// leavesCheckToLeader reports whether a follower must not log in, so that a wrong password fails
// once, and not once on each voter.
func (w *worker) leavesCheckToLeader(o *Observation) bool {
	return o.LeaderTerm == 0 && (time.Since(w.startedAt) < followerDelay || strings.Contains(o.LeaderFailures[w.name], errLoginRejected.Error()))
}

func (w *worker) contact(ctx context.Context, interval time.Duration) {
	if w.err != nil {
		interval = min(interval, w.pause)
	}
	if time.Since(w.triedAt) >= interval {
		w.recordAttempt(w.send.attempt(ctx, nil))
	}
}

func (w *worker) recordAttempt(err error) {
	if w.err, w.triedAt = err, time.Now(); err == nil {
		w.pause = 0
		return
	}
	w.failedAt, w.pause = w.triedAt, min(max(2*w.pause, minRetry), maxCheckRetry)
	if errors.Is(err, errLoginRejected) || errors.Is(err, errMailRejected) {
		w.pause = rejectionPause
	}
}

// messagePause returns how long a message waits after the last attempt. A recipient that failed the
// check must not delay the message to the others.
func (w *worker) messagePause() time.Duration {
	if errors.Is(w.err, errLoginRejected) {
		return w.pause
	}
	return min(w.pause, maxRetry)
}

func (w *worker) runStreams(ctx context.Context, o *Observation) {
	if o.LeaderTerm != w.term {
		w.shared, w.term, w.rejectErr = stream{ledger: w.shared.ledger}, o.LeaderTerm, nil
	}
	if w.kind == "" {
		w.runStream(ctx, &w.own, o, o.Health().Conditions, true)
		return
	}
	if !o.HasQuorum {
		w.runStream(ctx, &w.own, o, o.Health().Conditions, o.IsSpeaker)
		return
	}
	// A node that was merely disconnected has nothing to add to the messages of the leader.
	relayed := w.findFaultsToRelay(o)
	if w.own.pending != nil && len(w.own.pending.Started) > 0 && len(relayed) == 0 {
		w.own.pending = nil
	}
	w.runStream(ctx, &w.own, o, relayed, true)
	if o.LeaderTerm != 0 {
		w.runStream(ctx, &w.shared, o, o.Health().Conditions, true)
	}
}

// findFaultsToRelay returns the port faults that this node reports because the leader has not. Those
// that it has reported remain until they end.
func (w *worker) findFaultsToRelay(o *Observation) []cairn.Condition {
	faults, _ := groupConditions(o.PortFaults, nil)
	isUnreported := false
	for k, p := range faults {
		if w.own.reported[k].Count > 0 {
			return o.PortFaults
		}
		list, err := w.shared.ledger.load()
		isUnreported = isUnreported || err != nil || indexProblems(list)[k].Health.Severity() < p.Health.Severity()
	}
	switch {
	case !isUnreported || o.LeaderTerm != 0:
		w.unreportedSince = time.Time{}
	case w.unreportedSince.IsZero():
		w.unreportedSince = time.Now()
	case time.Since(w.unreportedSince) >= relayDelay:
		return o.PortFaults
	}
	return nil
}

func (w *worker) runStream(ctx context.Context, s *stream, o *Observation, conditions []cairn.Condition, maySend bool) {
	if s.reported == nil {
		list, err := s.ledger.load()
		if s.reported, s.isUnsaved = indexProblems(list), err != nil; err != nil {
			w.service.Logger.Warn("alerts: the record of earlier messages cannot be read; current problems are reported again", "error", err)
		}
	}
	if s.pending == nil {
		w.prepare(s, o, conditions, maySend)
	}
	if s.pending != nil && time.Since(w.triedAt) >= w.messagePause() {
		w.deliver(ctx, s)
	}
	if s.isUnsaved && (s.saveErr == nil || time.Since(s.savedAt) >= maxRetry) {
		err := s.ledger.save(ctx, s.reported.sorted())
		if s.isUnsaved, s.saveErr, s.savedAt = err != nil, nil, time.Now(); err != nil {
			s.saveErr = fmt.Errorf("record of the sent messages: %w", err)
		}
	}
}

// prepare creates the stream's next message if one is due.
func (w *worker) prepare(s *stream, o *Observation, conditions []cairn.Condition, maySend bool) {
	current, worst := groupConditions(conditions, s.reported)
	if !o.HasQuorum { // No problem is known to have ended.
		maps.Copy(current, s.reported)
	}
	if (w.err != nil || time.Since(w.failedAt) < ownFailureTime) && !errors.Is(w.err, errOthersAccepted) {
		maps.DeleteFunc(current, func(k key, p cairn.Problem) bool {
			return p.Reason == cairn.LoopAlert.Reason() && s.reported[k].Count == 0
		})
	}
	switch u := s.debouncer.plan(current, s.reported, time.Now()); {
	case !maySend:
	case u.hasNews():
		s.pending, s.next = w.service.describeUpdate(u, o.Health(), worst), u.next
	case !maps.Equal(u.next, s.reported):
		s.reported, s.isUnsaved = u.next, true
	}
}

func (w *worker) deliver(ctx context.Context, s *stream) {
	isRetry := len(s.pending.accepted) > 0
	err := w.send.attempt(ctx, s.pending)
	// An address that the server rejects again must not keep the next messages from the others.
	if w.rejectErr = nil; isRetry {
		w.rejectErr, err = err, nil
	}
	if w.recordAttempt(err); err == nil {
		s.reported, s.isUnsaved, s.pending = s.next, true, nil
		s.debouncer.afterSending(time.Now())
	}
}
