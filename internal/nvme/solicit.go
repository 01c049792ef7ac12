package nvme

import (
	"github.com/cairn-storage/cairn/internal/block/export"
	"github.com/cairn-storage/cairn/internal/nvme/wire"
)

// solicitedWrites are the commands whose data the host sends only after an R2T. Linux never does
// that, so a queue saves memory and requests the data of one command at a time.
type solicitedWrites struct {
	waiting  []wire.Command
	payload  *export.Buffer // of the first one
	received int
}

// solicitData reports whether the command has to wait for its data.
func (q *queue) solicitData(cmd *wire.Command) bool {
	descriptor, length := cmd.Data()
	sendsData := cmd.Opcode() == wire.OpWrite || cmd.Opcode() == wire.OpDataset
	if !sendsData || descriptor != wire.ByTransport || length == 0 || length > maxTransfer || !q.isAdmitted || q.id == 0 {
		return false
	}
	if q.solicited.waiting = append(q.solicited.waiting, *cmd); len(q.solicited.waiting) == 1 {
		q.sendR2T()
	}
	return true
}

func (q *queue) sendR2T() {
	s := &q.solicited
	_, length := s.waiting[0].Data()
	s.payload, s.received = q.target.Buffers.Get(length), 0
	transfer := wire.Transfer{Command: s.waiting[0].ID(), Length: uint32(length)}.Encode()
	q.send(q.in.Digests.AppendPDU(nil, wire.R2T, 0, transfer[:], nil))
}

// readSolicitedData reads an H2CData. After a command's last one, it sets cmd and returns all data.
func (q *queue) readSolicitedData(h wire.Header, cmd *wire.Command) (*export.Buffer, error) {
	s, transfer := &q.solicited, wire.ParseTransfer(h.Specific)
	switch {
	case len(s.waiting) == 0 || transfer.Command != s.waiting[0].ID():
		return nil, wire.Violationf(wire.SequenceError, "data of command %d was not requested", transfer.Command)
	case int(transfer.Offset) != s.received || int(transfer.Length) != h.DataLength || h.DataLength > s.payload.Length-s.received:
		return nil, wire.Violationf(wire.OutOfRange, "%d bytes of data at %d were not requested", h.DataLength, transfer.Offset)
	}
	if err := q.in.ReadData(s.payload.Data()[s.received:][:h.DataLength]); err != nil {
		return nil, err
	}
	if s.received += h.DataLength; s.received < s.payload.Length {
		return nil, nil
	}
	payload := s.payload
	if *cmd, s.waiting, s.payload = s.waiting[0], s.waiting[1:], nil; len(s.waiting) > 0 {
		q.sendR2T()
	}
	return payload, nil
}
