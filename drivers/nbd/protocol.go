package nbd

import (
	"encoding/binary"
	"errors"
	"time"

	"golang.org/x/sys/unix"
)

// Magic numbers from the specification, doc/proto.md in github.com/NetworkBlockDevice/nbd. All
// numbers on the wire are big-endian.
const (
	magicServer  uint64 = 0x4e42444d41474943 // "NBDMAGIC"
	magicOption  uint64 = 0x49484156454f5054 // "IHAVEOPT"
	magicReply   uint64 = 0x0003e889045565a9
	magicRequest uint32 = 0x25609513
	magicSimple  uint32 = 0x67446698
	magicChunk   uint32 = 0x668e33ef
)

// Handshake flags. The server and the client use the same bits.
const (
	flagFixedNewstyle = 1 << iota
	flagNoZeroes
)

// option is the type of a client's request during the handshake.
type option uint32

const (
	optExportName      option = 1
	optAbort           option = 2
	optList            option = 3
	optStartTLS        option = 5
	optInfo            option = 6
	optGo              option = 7
	optStructuredReply option = 8
	optListContexts    option = 9
	optSetContexts     option = 10
)

// optionReply is the type of the server's reply to an option.
type optionReply uint32

const (
	repAck        optionReply = 1
	repInfo       optionReply = 3
	repContext    optionReply = 4
	repErrUnsup   optionReply = 1<<31 + 1
	repErrPolicy  optionReply = 1<<31 + 2
	repErrInvalid optionReply = 1<<31 + 3
	repErrTLSReqd optionReply = 1<<31 + 5
	repErrUnknown optionReply = 1<<31 + 6
	repErrShut    optionReply = 1<<31 + 7
)

// Information types of NBD_REP_INFO replies.
const (
	infoExport    uint16 = 0
	infoBlockSize uint16 = 3
)

// Cairn's extensions; see DESIGN.md.
const (
	optForwarded option = 0x43414901
	infoState    uint16 = 0x4341

	stateShared    byte = 1 << 0
	stateForwarded byte = 1 << 1
	stateCanResume byte = 1 << 2
	stateIncoming  byte = 1 << 3

	cmdResume command = 0x4341
)

// Transmission flags, which announce a volume's capabilities.
const (
	volumeHasFlags   uint16 = 1 << 0
	volumeReadOnly   uint16 = 1 << 1
	volumeFlush      uint16 = 1 << 2
	volumeFUA        uint16 = 1 << 3
	volumeTrim       uint16 = 1 << 5
	volumeZeroes     uint16 = 1 << 6
	volumeDF         uint16 = 1 << 7
	volumeMultiConn  uint16 = 1 << 8
	volumeCache      uint16 = 1 << 10
	volumeFastZeroes uint16 = 1 << 11
)

// command is the type of a request in the transmission phase.
type command uint16

const (
	cmdRead command = iota
	cmdWrite
	cmdDisconnect
	cmdFlush
	cmdTrim
	cmdCache
	cmdWriteZeroes
	cmdBlockStatus
)

// Flags of a command.
const (
	flagFUA uint16 = 1 << iota
	flagNoHole
	flagDF
	flagReqOne
	flagFastZero
)

// Chunk types of a structured reply, and the flag that marks the last chunk.
const (
	chunkNone        uint16 = 0
	chunkData        uint16 = 1
	chunkHole        uint16 = 2
	chunkBlockStatus uint16 = 5
	chunkError       uint16 = 1<<15 + 1

	chunkDone uint16 = 1
)

// The name and ID of the metadata context that reports block allocation, and its status flags for a
// hole that reads as zeros.
const (
	allocation          = "base:allocation"
	allocationID        = 1
	stateHole    uint32 = 1<<0 | 1<<1
)

// code is an NBD error code. 0 is success.
type code uint32

const (
	codeOK       code = 0
	codePerm     code = 1
	codeIO       code = 5
	codeNoMemory code = 12
	codeInvalid  code = 22
	codeNoSpace  code = 28
	codeOverflow code = 75
	codeNotSup   code = 95
)

// errorCode converts a device error to an NBD error code. Unknown errors become EIO.
func errorCode(err error) code {
	var errno unix.Errno
	switch errors.As(err, &errno); errno {
	case unix.ENOSPC, unix.EDQUOT, unix.EFBIG:
		return codeNoSpace
	case unix.EPERM, unix.EACCES, unix.EROFS:
		return codePerm
	case unix.ENOMEM:
		return codeNoMemory
	}
	if err == nil {
		return codeOK
	}
	return codeIO
}

// Message sizes in bytes.
const (
	requestSize = 28
	simpleSize  = 16
	chunkSize   = 20
	dataSize    = chunkSize + 8 // header of a data chunk, including its offset
)

// request is an NBD request header, without the payload of a write.
type request struct {
	flags   uint16
	command command
	cookie  uint64
	offset  uint64
	length  uint32
	// startedAt is Volume.Now when the request was admitted, or 0 if it was not.
	startedAt time.Duration
}

// parseRequest decodes a 28-byte request header. ok is false if the magic number is wrong.
func parseRequest(b []byte) (q request, ok bool) {
	return request{
		flags:   binary.BigEndian.Uint16(b[4:]),
		command: command(binary.BigEndian.Uint16(b[6:])),
		cookie:  binary.BigEndian.Uint64(b[8:]),
		offset:  binary.BigEndian.Uint64(b[16:]),
		length:  binary.BigEndian.Uint32(b[24:]),
	}, binary.BigEndian.Uint32(b) == magicRequest
}

// The following functions append reply headers. The caller appends the payload.

func appendSimpleReply(b []byte, cookie uint64, result code) []byte {
	b = binary.BigEndian.AppendUint32(b, magicSimple)
	b = binary.BigEndian.AppendUint32(b, uint32(result))
	return binary.BigEndian.AppendUint64(b, cookie)
}

func appendChunkHeader(b []byte, cookie uint64, kind, flags uint16, length uint32) []byte {
	b = binary.BigEndian.AppendUint32(b, magicChunk)
	b = binary.BigEndian.AppendUint16(b, flags)
	b = binary.BigEndian.AppendUint16(b, kind)
	b = binary.BigEndian.AppendUint64(b, cookie)
	return binary.BigEndian.AppendUint32(b, length)
}
