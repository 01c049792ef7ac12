package disk

import (
	"bufio"
	"sync"

	"github.com/cairn-storage/cairn/drivers/nbd/client"
)

// replayWindow limits the unanswered requests of a replay. The server runs no more than that for
// one connection.
const replayWindow = 128

// resume makes the server discard the requests that are still on their way on earlier connections.
func (r *Relay) resume(server *connection, state client.State) error {
	if !state.CanResume {
		return nil
	}
	reply, err := server.roundTrip(&exchange{Request: client.Request{Command: client.Resume, Cookie: ownCookie, Offset: r.id}})
	if err == nil && reply.Error != 0 {
		return errUnexpectedReply
	}
	return err
}

// replayJournal resends the journaled writes on a new connection, unless the server's verifier
// shows that it still has them.
func (r *Relay) replayJournal(server *connection, state client.State) error {
	if state.Verifier == "" || state.Verifier != r.journal.verifier {
		// A partial replay puts old data over new, so an interrupted replay must start again.
		r.journal.verifier = ""
		hasFailed, err := replay(server, r.journal.changes)
		r.journal.lost = r.journal.lost || hasFailed
		if err != nil {
			return err
		}
		r.journal.verifier = state.Verifier
	}
	if !state.IsShared || len(r.journal.changes) == 0 {
		return nil
	}
	// Other hosts may now write to the volume. Flush the journaled writes, so that a replay can
	// never overwrite those hosts' data.
	return r.flushBeforeRequests(server)
}

// flushBeforeRequests flushes the volume on a connection that does not carry requests yet.
func (r *Relay) flushBeforeRequests(server *connection) error {
	flush := &exchange{Request: client.Request{Command: client.Flush, Cookie: ownCookie}, after: r.journal.acknowledged}
	reply, err := server.roundTrip(flush)
	if err != nil {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.journal.recordReply(flush, &reply)
	r.progress.Broadcast()
	return nil
}

// replay sends changes in a pipeline, and reports whether the server rejected any of them. The
// server runs requests concurrently, so a change waits for the replies to those that it overlaps.
func replay(server *connection, changes []*exchange) (hasFailed bool, err error) {
	// The queue has room for the window, so a blocked sender never keeps replies from being read.
	queue := make(chan *exchange, replayWindow)
	var sender sync.WaitGroup
	sender.Go(func() { sendQueued(server, queue) })
	defer sender.Wait()
	defer close(queue)

	inFlight := make(map[uint64]*exchange, replayWindow)
	for next := 0; next < len(changes) || len(inFlight) > 0; {
		if next < len(changes) && len(inFlight) < replayWindow && !overlapsAny(changes[next], inFlight) {
			x := *changes[next]
			x.Cookie = uint64(next) // The kernel's cookies may repeat within the journal.
			inFlight[x.Cookie] = &x
			server.addOutstanding(1)
			queue <- &x
			next++
			continue
		}
		reply, err := readReply(server.in)
		if err == nil && inFlight[reply.Cookie] == nil {
			err = errUnexpectedReply
		}
		if err != nil {
			server.close() // Unblock the sender.
			return hasFailed, err
		}
		delete(inFlight, reply.Cookie)
		server.addOutstanding(-1)
		hasFailed = hasFailed || reply.Error != 0
	}
	return hasFailed, nil
}

// sendQueued sends the queue's requests in batches. It closes the connection after an error.
func sendQueued(server *connection, queue <-chan *exchange) {
	out := bufio.NewWriterSize(server.conn, 64<<10)
	for x := range queue {
		err := writeRequest(out, x, false)
		if err == nil && len(queue) == 0 {
			err = out.Flush()
		}
		if err != nil {
			server.close()
			return
		}
	}
}

func overlapsAny(x *exchange, others map[uint64]*exchange) bool {
	for _, other := range others {
		if x.Offset < other.Offset+uint64(other.Length) && other.Offset < x.Offset+uint64(x.Length) {
			return true
		}
	}
	return false
}
