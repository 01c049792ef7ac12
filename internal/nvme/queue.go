package nvme

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cairn-storage/cairn/internal/block/export"
	"github.com/cairn-storage/cairn/internal/nvme/wire"
	"github.com/cairn-storage/cairn/internal/socket"
)

const (
	// maxTransfer limits the data of one command. A host may send all of it with the command, which
	// saves the round trip of an R2T.
	maxTransfer = 256 << 10
	// maxAdminData is that limit for the admin queue, and for any queue until it has authenticated.
	maxAdminData = 8 << 10
	// maxQueues and maxQueueSize limit the I/O queues of a controller, and the commands of each.
	maxQueues, maxQueueSize = 4, 128
	// handshakeTimeout is how long a host may take to connect and authenticate a queue.
	handshakeTimeout = 20 * time.Second
	// readAhead is the size of the buffer for reading from a host.
	readAhead = 16 << 10
)

// queue is one TCP connection. At any time one goroutine is the reader: it reads commands, and
// executes those that cannot block.
type queue struct {
	target *Target
	ctx    context.Context
	conn   *socket.Conn
	slot   *export.Slot
	in     wire.Reader
	work   sync.WaitGroup

	// Connect sets these fields.
	controller *controller
	id         uint16
	size       uint32
	auth       *authenticator // nil if the host need not authenticate
	isAdmitted bool

	// Only the reader uses these fields. It sends the batch before it blocks.
	batch     []byte // data PDUs
	completed []wire.Completion
	solicited solicitedWrites
	lastError error // why the connection ends after the current command, or nil

	started export.Backlog[startedWrite]
	flushes export.Backlog[request]

	received, responded atomic.Uint32
	sending             sync.Mutex
}

// ServeConn serves one queue, and closes its connection.
func (t *Target) ServeConn(ctx context.Context, accepted net.Conn) {
	accepted, slot := export.Unwrap(accepted)
	defer slot.Close()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	q := &queue{target: t, ctx: ctx, conn: socket.New(accepted), slot: slot, size: 1}
	q.in.From = bufio.NewReaderSize(batchEnder{q}, readAhead)
	defer context.AfterFunc(ctx, q.close)()
	if err := q.initialize(); err != nil {
		q.fail(err)
		return
	}
	q.readCommands()
	q.work.Wait()
	if q.isAdmitted {
		q.controller.removeQueue(q)
	}
}

// batchEnder reads from a queue's socket.
type batchEnder struct{ *queue }

func (b batchEnder) Read(p []byte) (int, error) {
	b.sendBatch()
	return b.conn.Read(p)
}

func (q *queue) close() { _ = q.conn.Close() }

// initialize exchanges the first PDUs, which select the digests.
func (q *queue) initialize() error {
	if err := q.conn.SetDeadline(time.Now().Add(handshakeTimeout)); err != nil {
		return err
	}
	h, err := q.in.ReadHeader()
	switch {
	case err != nil:
		return err
	case h.Type != wire.ICReq || h.DataLength > 0:
		return wire.Violationf(wire.SequenceError, "the first PDU is not an ICReq")
	case h.Specific[0]|h.Specific[1]|h.Specific[2] != 0:
		return wire.Violationf(wire.UnsupportedValue, "the host needs another version or an alignment")
	}
	q.in.Digests = wire.Digests(h.Specific[3]) & (wire.HeaderDigest | wire.DataDigest)
	response := [wire.ICSize]byte{3: byte(q.in.Digests)}
	binary.LittleEndian.PutUint32(response[4:], maxTransfer)
	q.send(q.in.Digests.AppendPDU(nil, wire.ICResp, 0, response[:], nil))
	return nil
}

// fail closes the connection, and tells the host if that has broken the protocol.
func (q *queue) fail(err error) {
	defer q.close()
	if q.isAdmitted && q.id == 0 {
		defer q.controller.cancel()
	}
	violation, ok := errors.AsType[*wire.Violation](err)
	if !ok {
		return
	}
	if q.isAdmitted {
		q.target.logger().Warn("nvme: a host broke the protocol", "host", q.controller.host, "client", q.conn.RemoteAddr(), "err", err)
	}
	_ = q.conn.SetWriteDeadline(time.Now().Add(time.Second)) // If it fails, so does the write.
	reason := [16]byte{byte(violation.Status)}
	q.send(q.in.Digests.AppendPDU(nil, wire.C2HTermReq, 0, reason[:], nil))
}

// readCommands executes the commands that cannot block. At the first one that may, it starts a new
// goroutine to continue reading, and executes that one itself. This keeps a write's data on the CPU
// that has received it.
func (q *queue) readCommands() {
	r, err := q.readUntilBlocking()
	if q.sendBatch(); err != nil {
		q.fail(err)
		return
	}
	q.work.Go(q.readCommands)
	q.execute(r)
}

func (q *queue) readUntilBlocking() (request, error) {
	for q.lastError == nil {
		var cmd wire.Command
		payload, err := q.readCommand(&cmd)
		if err != nil {
			return request{}, err
		}
		if cmd.Opcode() == wire.OpFabrics || !q.isAdmitted || q.id == 0 {
			q.executeControl(&cmd, payload)
		} else if r, mayBlock := q.startRequest(&cmd, payload); mayBlock {
			return r, nil
		}
	}
	return request{}, q.lastError
}

// readCommand returns the next command that has all its data. payload is nil if the host sends none.
func (q *queue) readCommand(cmd *wire.Command) (payload *export.Buffer, _ error) {
	for {
		h, err := q.in.ReadHeader()
		switch {
		case err != nil:
			return nil, err
		case h.Type == wire.H2CTermReq:
			return nil, io.EOF
		case h.Type == wire.H2CData:
			if payload, err = q.readSolicitedData(h, cmd); payload != nil || err != nil {
				return payload, err
			}
			continue
		case h.Type != wire.CapsuleCmd:
			return nil, wire.Violationf(wire.SequenceError, "unexpected PDU of type %d", h.Type)
		case q.received.Add(1)-q.responded.Load() > q.size:
			return nil, wire.Violationf(wire.SequenceError, "more than %d commands are outstanding", q.size)
		case h.DataLength > q.maxData():
			return nil, wire.Violationf(wire.LimitExceeded, "a command has %d bytes of data", h.DataLength)
		}
		if *cmd = wire.Command(h.Specific); h.DataLength > 0 {
			payload = q.target.Buffers.Get(h.DataLength)
			return payload, q.in.ReadData(payload.Data())
		}
		if !q.solicitData(cmd) {
			return nil, nil
		}
	}
}

func (q *queue) maxData() int {
	if q.isAdmitted && q.id != 0 {
		return maxTransfer
	}
	return maxAdminData
}

func (q *queue) releasePayload(payload *export.Buffer) {
	if payload != nil {
		q.target.Buffers.Put(payload)
	}
}

// appendDataHeader appends the header of the only data PDU of a command.
func (q *queue) appendDataHeader(b []byte, id uint16, length int) []byte {
	transfer := wire.Transfer{Command: id, Length: uint32(length)}.Encode()
	return q.in.Digests.AppendHeader(b, wire.C2HData, wire.FlagLast, transfer[:], length)
}

// complete adds a completion to the reader's batch.
func (q *queue) complete(id uint16, status wire.Status) {
	q.completed = append(q.completed, wire.Completion{ID: id, Status: status})
}

func (q *queue) sendBatch() {
	if len(q.completed) > 0 {
		q.batch, q.completed = q.send(q.batch, q.completed...)[:0], q.completed[:0]
	}
}

// send writes PDUs and then completions, which it appends to them. It returns what it has written.
func (q *queue) send(pdus []byte, completions ...wire.Completion) []byte {
	q.sending.Lock()
	defer q.sending.Unlock()
	// The host may reuse the places as soon as it has the completions.
	q.responded.Add(uint32(len(completions)))
	head := uint16(q.received.Load() % q.size)
	for _, c := range completions {
		c.Head, c.Queue = head, q.id
		specific := c.Encode()
		pdus = q.in.Digests.AppendHeader(pdus, wire.CapsuleResp, 0, specific[:], 0)
	}
	if _, err := q.conn.Write(pdus); err != nil {
		q.close()
	}
	return pdus
}
