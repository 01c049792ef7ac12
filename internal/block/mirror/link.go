package mirror

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"syscall"
	"time"

	"github.com/cairn-storage/cairn"
)

const (
	// maxBacklog limits the unsent bytes for a mirror that the primary does not wait for.
	maxBacklog = maxLead + 2*maxChangeSize
	// maxDirectSize is the largest write that a request sends itself, which spares it waking a thread.
	maxDirectSize = 16 << 10
)

// stream is a connection to a mirror that has reported its state.
type stream struct {
	peer  Peer
	conn  net.Conn
	in    *bufio.Reader
	state replicaState
}

// openStream connects to a mirror, which rejects all lower terms from then on.
func openStream(ctx context.Context, cluster Cluster, peer Peer, greeting hello, timeout time.Duration) (*stream, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	errSilent := fmt.Errorf("did not respond within %s: %w", timeout, cairn.ErrTimeout)
	conn, err := cluster.Dial(ctx, peer)
	if deadline, _ := ctx.Deadline(); err != nil && !time.Now().Before(deadline) {
		return nil, errSilent
	} else if err != nil {
		return nil, err
	}
	stop := context.AfterFunc(ctx, func() { conn.Close() })
	s := &stream{peer: peer, conn: conn, in: bufio.NewReader(conn)}
	if err = s.greet(greeting); !stop() {
		return nil, errSilent
	} else if err != nil {
		conn.Close()
		return nil, err
	}
	return s, nil
}

func (s *stream) greet(greeting hello) error {
	text, err := json.Marshal(greeting)
	if err != nil {
		return err
	}
	if _, err := s.conn.Write((&message{kind: kindHello, payload: text}).appendTo(nil)); err != nil {
		return err
	}
	m, err := s.read()
	if err != nil {
		return err
	}
	if m.kind != kindReply || json.Unmarshal(m.payload, &s.state) != nil {
		return protocolError("the mirror starts with message %d", m.kind)
	}
	return nil
}

// mirrorError is a failure that the mirror has reported, as opposed to one of the connection.
type mirrorError string

func (e mirrorError) Error() string { return string(e) }

// connectionError describes a failed read or write. Operators see it in an event, also after every
// clean restart of the mirror's server.
func connectionError(err error) error {
	if errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE) {
		return errors.New("connection lost: its server has closed it, as it does when it stops")
	}
	return fmt.Errorf("connection lost: %w", err)
}

// read returns the mirror's next message, or the failure that the mirror reports.
func (s *stream) read() (message, error) {
	m, _, err := readMessage(s.in, nil)
	switch {
	case err != nil:
		return m, connectionError(err)
	case m.kind == kindFailure:
		return m, mirrorError(m.payload)
	}
	return m, nil
}

// link is the primary's side of a stream. A broken link is never resumed.
type link struct {
	*stream
	p       *Primary
	mirror  *mirror
	ctx     context.Context // done when the link is broken, with the reason as its cause
	cancel  context.CancelCauseFunc
	hasOut  chan struct{}
	queries chan struct{} // has an element for each query in progress
	// renewedAt is when the catch-up, which alone uses it, last sent a ticket. It is zero without one.
	renewedAt time.Time

	// The primary's mutex guards the remaining fields, and the stream's state.
	out       *outbox // nil while it would be empty
	isSending bool    // whether a goroutine has the right to write to the connection
	replies   []chan []byte
	answers   map[Era]chan []byte // by the numbers of their messages
	asked     Era
	// A link passes these stages in order. A live link gets all changes. The primary waits for an
	// awaited link. A joined link has all data, so its mirror can be admitted.
	isLive, isAwaited, isJoined bool
	isBroken                    bool
	hasLateCopies               bool // whether it has received a witness's blocks while it was awaited
	// equalBelow is the offset below which a live mirror lacks only what is in its stream.
	equalBelow int64
	// proposedAt is the newest version of the set for which a change names this mirror as a member.
	proposedAt       uint64
	applied, flushed uint64
	awaitedTicks     int    // runs of the watchdog since the link became awaited
	probeSeq         uint64 // the write whose latency is being measured, or 0
	probeStart       time.Time
	forecast         *forecast // nil until the first pass, and so in a takeover
	isQueued         bool
	lag
}

// addLink starts to serve a stream. p.mu is held.
func (p *Primary) addLink(m *mirror, s *stream) *link {
	l := &link{stream: s, p: p, mirror: m, hasOut: make(chan struct{}, 1), queries: make(chan struct{}, maxQueries), answers: make(map[Era]chan []byte)}
	l.ctx, l.cancel = context.WithCancelCause(p.ctx)
	context.AfterFunc(l.ctx, func() { s.conn.Close() })
	p.links, m.link = append(p.links, l), l
	p.wakeWaiters()
	p.work.Go(func() { l.fail(l.sendLoop()) })
	p.work.Go(func() { l.fail(l.receiveLoop()) })
	return l
}

// enqueue queues a copy of a message. p.mu is held.
func (l *link) enqueue(m *message) {
	if l.isBroken {
		return
	}
	if l.out == nil {
		if l.out, _ = l.p.outboxes.Get().(*outbox); l.out == nil {
			l.out = new(outbox)
		}
		if !l.isSending {
			signal(l.hasOut)
		}
	}
	m.watermark = l.p.watermark
	l.out.add(m)
	switch {
	case m.kind == kindGrow:
		l.state.Size = max(l.state.Size, m.End)
	case m.kind == kindSnapshot:
		l.state.Snapshots = append(l.state.Snapshots, cairn.SnapshotID(m.payload))
	case m.kind == kindWrite && m.seq != 0 && l.probeSeq == 0:
		l.probeSeq, l.probeStart = m.seq, time.Now()
	}
	if !l.isAwaited && l.out.size > maxBacklog {
		l.failLocked(errors.New("hosts write faster than it catches up"))
	}
}

func (l *link) send(m *message) {
	l.p.mu.Lock()
	defer l.p.mu.Unlock()
	l.enqueue(m)
}

// request sends a message, and returns a function that waits for its reply.
func (l *link) request(m *message, timeout time.Duration) (wait func() ([]byte, error)) {
	reply := make(chan []byte, 1)
	l.p.mu.Lock()
	defer l.p.mu.Unlock()
	l.replies = append(l.replies, reply)
	l.enqueue(m)
	return func() ([]byte, error) {
		timer := time.NewTimer(timeout)
		defer timer.Stop()
		select {
		case payload := <-reply:
			return payload, nil
		case <-timer.C:
			l.fail(fmt.Errorf("did not respond within %s", timeout))
		case <-l.ctx.Done():
		}
		return nil, context.Cause(l.ctx)
	}
}

func (l *link) sendLoop() error {
	for {
		select {
		case <-l.hasOut:
		case <-l.ctx.Done():
			return context.Cause(l.ctx)
		}
		l.p.mu.Lock()
		isClaimed := !l.isSending && l.out != nil
		l.isSending = l.isSending || isClaimed
		l.p.mu.Unlock()
		if isClaimed {
			l.sendQueued(false)
		}
	}
}

// claimIfIdle gives the caller the right to send, if the mirror has confirmed all requests. A small
// message then fits the socket's buffer. p.mu is held.
func (l *link) claimIfIdle() bool {
	isIdle := l.isAwaited && !l.isBroken && !l.isSending && l.out == nil && l.applied == l.p.seq && len(l.replies) == 0
	l.isSending = l.isSending || isIdle
	return isIdle
}

// sendQueued writes the queued messages, and gives up the right to send. If isClaimedByRequest is
// set, it leaves a large queue to sendLoop, so that the request does not wait for the network.
func (l *link) sendQueued(isClaimedByRequest bool) {
	l.p.mu.Lock()
	defer l.p.mu.Unlock()
	if out := l.out; !isClaimedByRequest || out.size <= maxDirectSize+2*messageHeaderSize {
		l.out = nil
		l.p.mu.Unlock()
		err := l.write(out, isClaimedByRequest)
		out.reset()
		l.p.outboxes.Put(out)
		l.p.mu.Lock()
		if err != nil {
			l.failLocked(connectionError(err))
		}
	}
	if l.isSending = false; l.out != nil {
		signal(l.hasOut)
	}
}

func (l *link) write(out *outbox, needsDeadline bool) error {
	// The watchdog does not see a request that waits here, before its local part.
	var deadline time.Time
	if needsDeadline {
		deadline = time.Now().Add(patientTimeouts * l.p.r.cfg.Timeout)
	}
	if err := l.conn.SetWriteDeadline(deadline); err != nil {
		return err
	}
	return out.writeTo(l.conn)
}

func (l *link) receiveLoop() error {
	for {
		m, err := l.read()
		if err != nil {
			return err
		}
		l.p.received.Add(1)
		if err := l.handle(&m); err != nil {
			return err
		}
	}
}

func (l *link) handle(m *message) error {
	l.p.mu.Lock()
	defer l.p.mu.Unlock()
	switch {
	case l.isBroken:
		return context.Cause(l.ctx)
	case m.kind == kindReply && len(l.replies) > 0:
		l.replies[0] <- m.payload
		l.replies = l.replies[1:]
		return nil
	case m.kind == kindAnswer && l.answers[m.era] != nil:
		l.answers[m.era] <- m.payload
		delete(l.answers, m.era)
		return nil
	case m.seq > l.p.seq:
		return protocolError("request %d is acknowledged before it was sent", m.seq)
	case m.kind == kindFlushed:
		l.flushed = max(l.flushed, m.seq)
		l.unflushed.confirm(m.seq)
	case m.kind == kindApplied:
		l.otherUnsynced = max(0, m.End)
	default:
		return protocolError("message %d is unexpected", m.kind)
	}
	l.applied = max(l.applied, m.seq)
	l.recordProgress(l.unapplied.confirm(m.seq))
	if l.probeSeq != 0 && l.applied >= l.probeSeq {
		l.probeSeq = 0
		l.mirror.recordLatency(time.Since(l.probeStart))
	}
	l.p.completeOps()
	return nil
}

// hasConfirmed reports whether the mirror has acknowledged a request. p.mu is held.
func (l *link) hasConfirmed(o *op) bool {
	return o.seq <= l.flushed || o.seq <= l.applied && o.kind != opFlush
}

// isEqual reports whether the mirror differs from the primary only by the changes in its stream. A
// member of an earlier term is joined, but not equal until it confirms the takeover. p.mu is held.
func (l *link) isEqual() bool { return l.isJoined && l.applied >= takeoverSeq }

// missingSnapshot returns the oldest snapshot that the mirror lacks, or "". p.mu is held.
func (l *link) missingSnapshot() cairn.SnapshotID {
	return firstMissing(l.p.snapshots, l.state.Snapshots)
}

func firstMissing(wanted, have []cairn.SnapshotID) cairn.SnapshotID {
	have = slices.Sorted(slices.Values(have))
	for _, id := range wanted {
		if _, found := slices.BinarySearch(have, id); !found {
			return id
		}
	}
	return ""
}

func (l *link) fail(reason error) {
	l.p.mu.Lock()
	defer l.p.mu.Unlock()
	l.failLocked(reason)
}

// failLocked breaks the link. The primary keeps waiting for it until releaseLinks proves that the
// mirror is not a member.
func (l *link) failLocked(reason error) {
	if l.isBroken {
		return
	}
	l.isBroken = true
	l.cancel(reason)
	l.wakeHosts() // The watchdog does not see a link that has been released.
	if l.p.ctx.Err() != nil {
		return
	}
	l.mirror.recordFailure(l.p, reason)
	signal(l.p.hasChange)
}
