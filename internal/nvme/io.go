package nvme

import (
	"context"
	"encoding/binary"
	"errors"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/nbd/client"
	"github.com/cairn-storage/cairn/internal/block/export"
	"github.com/cairn-storage/cairn/internal/nvme/wire"
)

const (
	// namespaceID is the only namespace of a subsystem, and allNamespaces its wildcard.
	namespaceID, allNamespaces = 1, 0xffffffff
	// rangeSize is the size of a range in the data of a dataset command.
	rangeSize = 16
	// maxTrim is how much one call of the volume deallocates.
	maxTrim = 256 << 20
)

// request is a valid I/O command that has entered a binding.
type request struct {
	client.Request
	id        uint16
	binding   *binding
	payload   *export.Buffer // the data of a write or a read, or the ranges of a trim
	memory    int64          // reserved in the volume's budget
	startedAt time.Duration
}

// startedWrite is a write that waits for the mirrors.
type startedWrite struct {
	request
	drivers.PendingWrite
}

// startRequest executes or starts an I/O command, unless that may block and others can run meanwhile.
func (q *queue) startRequest(cmd *wire.Command, payload *export.Buffer) (_ request, mayBlock bool) {
	r := request{id: cmd.ID(), binding: q.controller.binding.Load(), payload: payload}
	status := wire.PathInaccessible
	if r.binding != nil {
		status = q.validate(cmd, &r)
	}
	if status == wire.Success && !r.binding.enter(q.sendBatch) {
		status = wire.PathInaccessible
	}
	if status != wire.Success {
		q.releasePayload(payload)
		q.complete(r.id, status)
		return r, false
	}
	volume := r.binding.volume
	// Hosts replay nothing, and only a synchronous volume fences them after a power failure.
	if volume.Settings().Spec.Primary == nil && (r.Command == client.Write || r.Command == client.WriteZeroes) {
		r.Flags |= client.FlagFUA
	}
	if r.startedAt = volume.Now(); r.Command == client.Read && q.tryInlineRead(r) {
		return r, false
	}
	// A request never waits for memory, which stalled hosts could hold. Without it, the queue runs
	// one request at a time.
	_, length := cmd.Data()
	if r.memory = export.RequestOverhead + export.BufferSize(length); !volume.Memory.TryReserve(r.memory) {
		r.memory = 0
		q.executeAlone(r)
		return r, false
	}
	if r.Command == client.Flush {
		return r, q.flushes.Push(r)
	}
	return r, r.Command != client.Write || !q.tryInlineWrite(r)
}

// validate translates a command, and returns why it is invalid or forbidden.
func (q *queue) validate(cmd *wire.Command, r *request) wire.Status {
	settings := r.binding.volume.Settings()
	sectorSize := uint64(max(settings.Spec.SectorSize, cairn.DefaultSectorSize))
	sectors, first, count := uint64(settings.Size)/sectorSize, cmd.Qword(10), uint64(cmd.Dword(12)&0xffff)+1
	r.Offset, r.Length = first*sectorSize, uint32(count*sectorSize)
	isInRange, received, requested := first <= sectors && count <= sectors-first, 0, 0
	switch cmd.Opcode() {
	case wire.OpFlush:
		r.Request, isInRange = client.Request{Command: client.Flush}, true
	case wire.OpRead:
		r.Command, requested = client.Read, int(r.Length)
	case wire.OpWrite:
		r.Command, received = client.Write, int(r.Length)
	case wire.OpWriteZeroes:
		r.Command = client.WriteZeroes
	case wire.OpDataset:
		r.Request, received = client.Request{Command: client.Trim}, rangeSize*(int(cmd.Dword(10)&0xff)+1)
	default:
		return wire.InvalidOpcode | wire.DoNotRetry
	}
	if cmd.Dword(12)&wire.FlagFUA != 0 && (r.Command == client.Write || r.Command == client.WriteZeroes) {
		r.Flags = client.FlagFUA
	}
	_, length := cmd.Data()
	switch {
	case cmd.IsFused() || length > maxTransfer || r.payload != nil && cmd.Qword(6) != 0:
		return wire.InvalidField | wire.DoNotRetry
	case cmd.Namespace() != namespaceID && (cmd.Namespace() != allNamespaces || r.Command != client.Flush):
		return wire.InvalidNamespace | wire.DoNotRetry
	// Linux sends a whole page of ranges, however few it uses.
	case length != payloadLength(r.payload)+requested || payloadLength(r.payload) < received || r.Command != client.Trim && payloadLength(r.payload) > received:
		return wire.InvalidDataLength | wire.DoNotRetry
	case r.Command == client.Trim:
		if r.payload.Length = received; cmd.Dword(11)&wire.FlagDeallocate == 0 {
			r.payload.Length = 0 // The other attributes are hints.
		}
		isInRange = convertRanges(r.payload.Data(), sectors, sectorSize)
	}
	if !isInRange {
		return wire.LBAOutOfRange | wire.DoNotRetry
	}
	return q.controller.checkLevel(r)
}

func payloadLength(payload *export.Buffer) int {
	if payload == nil {
		return 0
	}
	return payload.Length
}

// convertRanges replaces each range of sectors with its start and end in bytes. It reports whether
// all are within the volume.
func convertRanges(ranges []byte, sectors, sectorSize uint64) bool {
	for b := range slices.Chunk(ranges, rangeSize) {
		count, first := uint64(binary.LittleEndian.Uint32(b[4:])), binary.LittleEndian.Uint64(b[8:])
		if first > sectors || count > sectors-first {
			return false
		}
		binary.LittleEndian.PutUint64(b, first*sectorSize)
		binary.LittleEndian.PutUint64(b[8:], (first+count)*sectorSize)
	}
	return true
}

// checkLevel rejects a change by a reader. That of an incoming host starts its takeover.
func (c *controller) checkLevel(r *request) wire.Status {
	switch {
	case r.Command == client.Read || r.Command == client.Flush || r.binding.level == export.LevelWrite:
		return wire.Success
	case r.binding.level == export.LevelIncoming:
		c.wantsWrite.Store(true)
		r.binding.session.Abort()
		return wire.PathInaccessible
	}
	return wire.WriteProtected | wire.DoNotRetry
}

// tryInlineRead adds a small read to the batch if its data is cached.
func (q *queue) tryInlineRead(r request) bool {
	length := int(r.Length)
	if length > export.MaxInlineSize {
		return false
	}
	b := q.appendDataHeader(slices.Grow(q.batch, length+wire.MaxOverhead), r.id, length)
	end := len(b) + length
	if q.batch = b[:len(q.batch)]; !r.binding.volume.TryRead(b[len(b):end], int64(r.Offset)) {
		return false
	}
	q.batch = q.in.Digests.AppendDataDigest(b[:end], length)
	q.complete(r.id, q.finish(r, nil))
	if len(q.batch) >= 3*export.MaxInlineSize {
		q.sendBatch()
	}
	return true
}

// tryInlineWrite executes or starts a small write if that needs no waiting.
func (q *queue) tryInlineWrite(r request) bool {
	if r.Length > export.MaxInlineSize || r.Flags != 0 {
		return false
	}
	isStarted, pending, err := r.binding.volume.TryWrite(r.context(), r.payload.Data(), int64(r.Offset))
	if !isStarted {
		return false
	}
	q.releasePayload(r.payload)
	if r.payload = nil; pending == nil {
		q.complete(r.id, q.finish(r, err))
		q.release(r)
	} else if q.started.Push(startedWrite{r, pending}) {
		q.work.Go(q.finishStartedWrites)
	}
	return true
}

// finishStartedWrites completes the writes that wait for the mirrors, in batches.
func (q *queue) finishStartedWrites() {
	for writes := q.started.TakeAll(); len(writes) > 0; writes = q.started.TakeAll() {
		completions := make([]wire.Completion, len(writes))
		for i, w := range writes {
			completions[i] = wire.Completion{ID: w.id, Status: q.finish(w.request, w.Wait(w.context()))}
			q.release(w.request)
		}
		q.sendCompletions(completions)
	}
}

// executeFlushes runs the queued flushes. Those that arrive during a flush share the next one.
func (q *queue) executeFlushes() {
	for group := q.flushes.TakeAll(); len(group) > 0; {
		// An earlier binding has ended, so its flushes fail in finish.
		last := group[len(group)-1]
		err := last.binding.volume.Change(last.context(), last.Request, nil)
		completions := make([]wire.Completion, len(group))
		for i, r := range group {
			result := err
			if r.binding != last.binding {
				result = cairn.ErrStale
			}
			completions[i] = wire.Completion{ID: r.id, Status: q.finish(r, result)}
			q.release(r)
		}
		// Take the next group first, so that a host at depth 1 finds no flush running.
		group = q.flushes.TakeAll()
		q.sendCompletions(completions)
	}
}

func (q *queue) sendCompletions(completions []wire.Completion) {
	q.send(make([]byte, 0, len(completions)*wire.MaxOverhead), completions...)
}

func (r request) context() context.Context { return r.binding.session.Context() }

// execute runs a request for which startRequest has returned mayBlock.
func (q *queue) execute(r request) {
	if r.Command == client.Flush {
		q.executeFlushes()
	} else {
		q.executeAlone(r)
	}
}

// executeAlone runs a request, and sends its response.
func (q *queue) executeAlone(r request) {
	var err error
	switch volume := r.binding.volume; r.Command {
	case client.Read:
		r.payload = q.target.Buffers.Get(int(r.Length))
		err = volume.Read(r.context(), r.Request, r.payload.Data())
	case client.Write:
		err = volume.Change(r.context(), r.Request, r.payload.Data())
	case client.Trim:
		err = trim(r)
	default:
		err = volume.Change(r.context(), r.Request, nil)
	}
	var pdu []byte
	if r.Command == client.Read && err == nil {
		pdu = q.in.Digests.AppendDataDigest(r.payload.WithHeader(q.appendDataHeader(nil, r.id, int(r.Length))), int(r.Length))
	}
	q.send(pdu, wire.Completion{ID: r.id, Status: q.finish(r, err)})
	q.release(r)
}

// trim counts as one operation, however many ranges it has. The host's timeout applies to all of them.
func trim(r request) error {
	part := client.Request{Command: client.Trim}
	if err := r.binding.volume.Admit(r.context(), &part); err != nil {
		return err
	}
	for b := range slices.Chunk(r.payload.Data(), rangeSize) {
		for at, end := binary.LittleEndian.Uint64(b), binary.LittleEndian.Uint64(b[8:]); at < end; at += maxTrim {
			part.Offset, part.Length = at, uint32(min(maxTrim, end-at))
			if err := r.binding.volume.Change(r.context(), part, nil); err != nil {
				return err
			}
		}
	}
	return nil
}

// finish ends a request's use of the volume, and returns its status. A host gets an I/O error only
// if the disk has failed.
func (q *queue) finish(r request, err error) wire.Status {
	defer r.binding.leave()
	volume := r.binding.volume
	if err != nil && (errors.Is(err, cairn.ErrStale) || r.context().Err() != nil) {
		r.binding.session.Abort()
		return wire.PathInaccessible // The host repeats the request, which counts then.
	}
	if volume.CountRequest(r.Request, r.startedAt); err == nil {
		return wire.Success
	}
	if volume.LogDeviceError(r.Request, err); errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT) {
		return wire.CapacityExceeded | wire.DoNotRetry
	}
	return wire.InternalError | wire.DoNotRetry
}

// release frees a request's memory.
func (q *queue) release(r request) {
	q.releasePayload(r.payload)
	r.binding.volume.Memory.Release(r.memory)
}
