// Package wire has the formats of NVMe over TCP that the target and the initiator share.
package wire

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"io"
)

// PDUType identifies a protocol data unit of the TCP transport.
type PDUType byte

// The types of PDU.
const (
	ICReq       PDUType = 0
	ICResp      PDUType = 1
	H2CTermReq  PDUType = 2
	C2HTermReq  PDUType = 3
	CapsuleCmd  PDUType = 4
	CapsuleResp PDUType = 5
	H2CData     PDUType = 6
	C2HData     PDUType = 7
	R2T         PDUType = 9
)

const (
	commonSize = 8 // the part of a header that all types have
	digestSize = 4
	// ICSize is the size of ICReq and ICResp after the common header.
	ICSize = 120
	// MaxOverhead is the most that a PDU with 16 specific bytes adds to its data.
	MaxOverhead = commonSize + 16 + 2*digestSize
)

// specificSize returns the size of a type's header after the common part, or 0 for an unknown type.
func (t PDUType) specificSize() int {
	switch t {
	case ICReq, ICResp:
		return ICSize
	case CapsuleCmd:
		return len(Command{})
	case H2CTermReq, C2HTermReq, CapsuleResp, H2CData, C2HData, R2T:
		return 16
	}
	return 0
}

// Digests says which CRC-32C digests are in use. Its bits are those of ICReq and of a PDU's flags.
type Digests byte

// The digests.
const (
	HeaderDigest Digests = 1 << iota
	DataDigest
)

// FlagLast marks the last data PDU of a transfer.
const FlagLast = 1 << 2

// forPDU returns the digests that a PDU has.
func (d Digests) forPDU(t PDUType, hasData bool) Digests {
	switch {
	case t <= C2HTermReq:
		return 0
	case !hasData:
		return d & HeaderDigest
	}
	return d
}

// size returns the bytes that one of the digests takes.
func (d Digests) size(one Digests) int {
	if d&one == 0 {
		return 0
	}
	return digestSize
}

func checksum(p []byte) uint32 { return crc32.Checksum(p, crc32.MakeTable(crc32.Castagnoli)) }

// AppendHeader appends the header of a PDU with that much data.
func (d Digests) AppendHeader(b []byte, t PDUType, flags byte, specific []byte, dataLength int) []byte {
	d = d.forPDU(t, dataLength > 0)
	start, length := len(b), commonSize+len(specific)
	dataOffset, total := 0, length+d.size(HeaderDigest)
	if dataLength > 0 {
		dataOffset, total = total, total+dataLength+d.size(DataDigest)
	}
	b = binary.LittleEndian.AppendUint32(append(b, byte(t), flags|byte(d), byte(length), byte(dataOffset)), uint32(total))
	if b = append(b, specific...); d&HeaderDigest != 0 {
		b = binary.LittleEndian.AppendUint32(b, checksum(b[start:]))
	}
	return b
}

// AppendDataDigest ends a PDU whose data is the last dataLength bytes of b.
func (d Digests) AppendDataDigest(b []byte, dataLength int) []byte {
	if d&DataDigest == 0 || dataLength == 0 {
		return b
	}
	return binary.LittleEndian.AppendUint32(b, checksum(b[len(b)-dataLength:]))
}

// AppendPDU appends a complete PDU.
func (d Digests) AppendPDU(b []byte, t PDUType, flags byte, specific, data []byte) []byte {
	return d.AppendDataDigest(append(d.AppendHeader(b, t, flags, specific, len(data)), data...), len(data))
}

// Violation is an error of the peer that ends the connection.
type Violation struct {
	Status FatalStatus
	Text   string
}

func (v *Violation) Error() string { return v.Text }

// Violationf returns a *Violation.
func Violationf(status FatalStatus, format string, args ...any) error {
	return &Violation{status, fmt.Sprintf(format, args...)}
}

// FatalStatus is the reason in a termination request.
type FatalStatus uint16

// The reasons for a termination.
const (
	InvalidHeader    FatalStatus = 1
	SequenceError    FatalStatus = 2
	DigestError      FatalStatus = 3
	OutOfRange       FatalStatus = 4
	LimitExceeded    FatalStatus = 5
	UnsupportedValue FatalStatus = 6
)

// Header is the start of a PDU.
type Header struct {
	Type  PDUType
	Flags byte
	// Specific is the rest of the header. It is valid until the next call of ReadHeader.
	Specific []byte
	// DataLength is chosen by the peer, so the caller must limit it.
	DataLength int
}

// Reader reads PDUs.
type Reader struct {
	From    io.Reader
	Digests Digests

	header [256]byte // The offset of the data is a byte.
	digest [digestSize]byte
}

// ReadHeader reads a PDU up to its data, for which the caller must then call ReadData.
func (r *Reader) ReadHeader() (Header, error) {
	b := r.header[:]
	if _, err := io.ReadFull(r.From, b[:commonSize]); err != nil {
		return Header{}, err
	}
	h := Header{Type: PDUType(b[0]), Flags: b[1]}
	length, dataOffset, total := int(b[2]), int(b[3]), int(binary.LittleEndian.Uint32(b[4:]))
	if size := h.Type.specificSize(); size == 0 || length != commonSize+size {
		return h, Violationf(InvalidHeader, "PDU of type %d has a header of %d bytes", h.Type, length)
	}
	end := length + r.Digests.forPDU(h.Type, false).size(HeaderDigest)
	digests := r.Digests.forPDU(h.Type, total > end)
	if _, err := io.ReadFull(r.From, b[commonSize:end]); err != nil {
		return h, err
	}
	switch {
	case digests&HeaderDigest != 0 && binary.LittleEndian.Uint32(b[length:]) != checksum(b[:length]):
		return h, Violationf(DigestError, "PDU of type %d has a wrong header digest", h.Type)
	case Digests(h.Flags)&digests != digests:
		return h, Violationf(InvalidHeader, "PDU of type %d lacks a digest", h.Type)
	}
	if h.Specific = b[commonSize:length]; total == end || h.Type == H2CTermReq || h.Type == C2HTermReq {
		return h, nil
	}
	if h.DataLength = total - dataOffset - digests.size(DataDigest); dataOffset < end || h.DataLength <= 0 {
		return h, Violationf(InvalidHeader, "PDU of type %d and %d bytes has data at %d", h.Type, total, dataOffset)
	}
	_, err := io.ReadFull(r.From, b[end:dataOffset]) // padding
	return h, err
}

// ReadData reads the data of a PDU into p, which has its length.
func (r *Reader) ReadData(p []byte) error {
	if _, err := io.ReadFull(r.From, p); err != nil || len(p) == 0 || r.Digests&DataDigest == 0 {
		return err
	}
	if _, err := io.ReadFull(r.From, r.digest[:]); err != nil {
		return err
	}
	if binary.LittleEndian.Uint32(r.digest[:]) != checksum(p) {
		return Violationf(DigestError, "PDU has a wrong data digest")
	}
	return nil
}

// Transfer is the specific header of H2CData, C2HData and R2T.
type Transfer struct {
	Command, Tag   uint16
	Offset, Length uint32
}

// Encode returns the header.
func (t Transfer) Encode() (b [16]byte) {
	binary.LittleEndian.PutUint16(b[0:], t.Command)
	binary.LittleEndian.PutUint16(b[2:], t.Tag)
	binary.LittleEndian.PutUint32(b[4:], t.Offset)
	binary.LittleEndian.PutUint32(b[8:], t.Length)
	return b
}

// ParseTransfer is the inverse of Encode.
func ParseTransfer(b []byte) Transfer {
	le := binary.LittleEndian
	return Transfer{Command: le.Uint16(b), Tag: le.Uint16(b[2:]), Offset: le.Uint32(b[4:]), Length: le.Uint32(b[8:])}
}
