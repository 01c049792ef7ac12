package initiator

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"sync"

	"github.com/cairn-storage/cairn/internal/nvme/wire"
)

// queueSize limits the outstanding commands of a queue.
const queueSize = 128

// queue is one connection to a controller. It is safe for concurrent use.
type queue struct {
	conn net.Conn
	in   wire.Reader
	// waitsForR2T is set if data is not sent with its command.
	waitsForR2T bool

	freeIDs chan uint16
	sending sync.Mutex
	out     []byte

	mu       sync.Mutex
	commands [queueSize]*command

	closed chan struct{}
	err    error // why the queue is closed
}

// command is a command in progress.
type command struct {
	data []byte
	done chan wire.Completion
}

func openQueue(ctx context.Context, config Config) (*queue, error) {
	conn, err := config.Dial(ctx)
	if err != nil {
		return nil, err
	}
	q := &queue{conn: conn, in: wire.Reader{From: bufio.NewReader(conn)}, freeIDs: make(chan uint16, queueSize), closed: make(chan struct{})}
	defer context.AfterFunc(ctx, q.close)()
	request := [wire.ICSize]byte{3: byte(config.Digests)}
	if _, err := conn.Write(q.in.Digests.AppendPDU(nil, wire.ICReq, 0, request[:], nil)); err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	h, err := q.in.ReadHeader()
	if err == nil && (h.Type != wire.ICResp || wire.Digests(h.Specific[3]) != config.Digests) {
		err = errors.New("the server is no NVMe target, or lacks the digests")
	}
	if err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	q.in.Digests = config.Digests
	for id := range uint16(queueSize - 1) {
		q.freeIDs <- id
	}
	go func() {
		for q.err == nil {
			q.err = q.readPDU()
		}
		q.close()
		close(q.closed)
	}()
	return q, nil
}

func (q *queue) close() { _ = q.conn.Close() }

func (q *queue) readPDU() error {
	h, err := q.in.ReadHeader()
	switch {
	case err != nil:
		return err
	case h.Type == wire.C2HTermReq:
		return fmt.Errorf("the target has ended the connection with status %d", binary.LittleEndian.Uint16(h.Specific))
	case h.Type == wire.CapsuleResp:
		completion := wire.ParseCompletion(h.Specific)
		c, err := q.find(completion.ID, true)
		if err == nil {
			c.done <- completion
		}
		return err
	case h.Type != wire.C2HData && h.Type != wire.R2T:
		return fmt.Errorf("unexpected PDU of type %d", h.Type)
	}
	t := wire.ParseTransfer(h.Specific)
	c, err := q.find(t.Command, false)
	switch {
	case err != nil:
		return err
	case int(t.Offset)+int(t.Length) > len(c.data) || h.Type == wire.C2HData && h.DataLength != int(t.Length):
		return fmt.Errorf("transfer of %d bytes at %d: exceeds the command's %d", t.Length, t.Offset, len(c.data))
	case h.Type == wire.C2HData:
		return q.in.ReadData(c.data[t.Offset:][:t.Length])
	}
	go q.sendSolicited(t, c.data) // The target may not read until this goroutine does.
	return nil
}

// sendSolicited answers an R2T in several PDUs, as hosts with small buffers do.
func (q *queue) sendSolicited(t wire.Transfer, data []byte) {
	const pieceSize = 32 << 10
	for end := t.Offset + t.Length; t.Offset < end; t.Offset += t.Length {
		var flags byte
		if t.Length = min(pieceSize, end-t.Offset); t.Offset+t.Length == end {
			flags = wire.FlagLast
		}
		specific := t.Encode()
		q.send(wire.H2CData, flags, specific[:], data[t.Offset:][:t.Length])
	}
}

func (q *queue) find(id uint16, isComplete bool) (*command, error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if id >= queueSize || q.commands[id] == nil {
		return nil, fmt.Errorf("command %d: is not outstanding", id)
	}
	c := q.commands[id]
	if isComplete {
		q.commands[id] = nil
		q.freeIDs <- id
	}
	return c, nil
}

func (q *queue) send(t wire.PDUType, flags byte, specific, data []byte) {
	q.sending.Lock()
	defer q.sending.Unlock()
	q.out = q.in.Digests.AppendPDU(q.out[:0], t, flags, specific, data)
	if _, err := q.conn.Write(q.out); err != nil {
		q.close()
	}
}

// run executes a command, which sends data if its opcode or fabrics type is odd, and otherwise fills
// it. The error of a failed command is its wire.Status. If ctx is done first, run closes the queue.
func (q *queue) run(ctx context.Context, cmd wire.Command, data []byte) (result uint64, _ error) {
	defer context.AfterFunc(ctx, q.close)()
	var id uint16
	select {
	case id = <-q.freeIDs:
	case <-q.closed:
		return 0, q.closedError(ctx)
	}
	c := &command{data: data, done: make(chan wire.Completion, 1)}
	q.mu.Lock()
	q.commands[id] = c
	q.mu.Unlock()
	binary.LittleEndian.PutUint16(cmd[2:], id)
	isSent := cmd.Opcode()&1 != 0 && !q.waitsForR2T
	if cmd.Opcode() == wire.OpFabrics {
		isSent = cmd.FabricsType()&1 != 0
	}
	if cmd.SetData(wire.InCapsule, len(data)); !isSent {
		cmd.SetData(wire.ByTransport, len(data))
		data = nil
	}
	q.send(wire.CapsuleCmd, 0, cmd[:], data)
	var completion wire.Completion
	select {
	case completion = <-c.done:
	case <-q.closed:
		if len(c.done) == 0 {
			return 0, q.closedError(ctx)
		}
		completion = <-c.done // A target closes the connection after a rejection.
	}
	if completion.Status != wire.Success {
		return 0, completion.Status
	}
	return completion.Result, nil
}

func (q *queue) closedError(ctx context.Context) error {
	return fmt.Errorf("connection: %w", errors.Join(ctx.Err(), q.err))
}
