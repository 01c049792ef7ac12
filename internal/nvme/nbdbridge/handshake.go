package nbdbridge

import (
	"crypto/subtle"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"time"
)

// Constants from the NBD specification.
const (
	greeting   = "NBDMAGICIHAVEOPT\x00\x03" // fixed newstyle, no zeroes
	magicReply = 0x3e889045565a9

	optGo                         = 7
	repAck, repInfo, repErrUnsup  = 1, 3, 1<<31 + 1
	infoExport, infoBlockSize     = 0, 3
	flagHasFlags, flagReadOnly    = 1 << 0, 1 << 1
	flagFlush, flagSendWriteZeros = 1 << 2, 1 << 6
)

const maxOptionSize = 4096

// negotiate declines all options, until the client selects the export.
func (b *Bridge) negotiate(conn net.Conn) error {
	be, header := binary.BigEndian, make([]byte, 16)
	if err := conn.SetDeadline(time.Now().Add(handshakeTimeout)); err != nil {
		return err
	}
	if _, err := io.WriteString(conn, greeting); err != nil {
		return err
	}
	if _, err := io.ReadFull(conn, header[:4]); err != nil { // the client's flags
		return err
	}
	for {
		if _, err := io.ReadFull(conn, header); err != nil {
			return err
		}
		option, length := be.Uint32(header[8:]), be.Uint32(header[12:])
		if length > maxOptionSize {
			return errors.New("option: is too long")
		}
		data := make([]byte, length)
		if _, err := io.ReadFull(conn, data); err != nil {
			return err
		}
		if option == optGo {
			name := append(be.AppendUint32(nil, uint32(len(b.Export))), b.Export...)
			if subtle.ConstantTimeCompare(data[:min(len(data), len(name))], name) != 1 {
				return errors.New("export: is unknown")
			}
			_, err := conn.Write(b.describeExport())
			return errors.Join(err, conn.SetDeadline(time.Time{}))
		}
		if _, err := conn.Write(appendReply(nil, option, repErrUnsup, nil)); err != nil {
			return err
		}
	}
}

// describeExport returns the replies to optGo. The block size makes QEMU align its requests.
func (b *Bridge) describeExport() []byte {
	be, flags := binary.BigEndian, uint16(flagHasFlags|flagFlush|flagSendWriteZeros)
	if b.namespace.IsReadOnly {
		flags |= flagReadOnly
	}
	export := be.AppendUint16(be.AppendUint64(be.AppendUint16(nil, infoExport), uint64(b.namespace.Size)), flags)
	sizes := be.AppendUint16(nil, infoBlockSize)
	for _, size := range []int64{b.namespace.SectorSize, 4096, maxPayload} { // minimum, preferred, maximum
		sizes = be.AppendUint32(sizes, uint32(size))
	}
	return appendReply(appendReply(appendReply(nil, optGo, repInfo, export), optGo, repInfo, sizes), optGo, repAck, nil)
}

func appendReply(b []byte, option, kind uint32, data []byte) []byte {
	b = binary.BigEndian.AppendUint64(b, magicReply)
	for _, word := range []uint32{option, kind, uint32(len(data))} {
		b = binary.BigEndian.AppendUint32(b, word)
	}
	return append(b, data...)
}
