package iscsitest

import (
	"crypto/md5"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"io"
	"net"
	"net/url"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/drivertest"
)

// SCSI status codes.
const (
	StatusGood                = 0x00
	StatusCheckCondition      = 0x02
	StatusReservationConflict = 0x18
)

// sessionTimeout limits the lifetime of a session. It is long enough for an emulated machine.
const sessionTimeout = 5 * time.Minute

// Session is a minimal initiator (RFC 7143). Unlike the libiscsi programs, it can leave a
// reservation in place and stop in the middle of a login. It never reconnects automatically.
type Session struct {
	// Responses counts the responses to SCSI commands, including those that led to a repetition.
	Responses int

	conn                net.Conn
	command, nextStatus uint32
}

// Authenticate connects as the rule's host and completes the security stage of the login.
func Authenticate(t *testing.T, at cairn.ExportLocation, as cairn.AccessRule) (*Session, error) {
	where, err := url.Parse(at.URL)
	if err != nil {
		return nil, err
	}
	conn, err := net.DialTimeout("tcp", where.Host, sessionTimeout)
	if err != nil {
		return nil, err
	}
	t.Cleanup(func() { _ = conn.Close() })
	if err := conn.SetDeadline(time.Now().Add(sessionTimeout)); err != nil {
		return nil, err
	}
	s := &Session{conn: conn, command: 1}
	target, _, _ := strings.Cut(strings.TrimPrefix(where.Path, "/"), "/")
	if _, err := s.sendLogin(0, "InitiatorName="+as.Initiator, "TargetName="+target, "SessionType=Normal", "AuthMethod=CHAP"); err != nil {
		return nil, err
	}
	keys, err := s.sendLogin(0, "CHAP_A=5")
	if err != nil {
		return nil, err
	}
	id, err := strconv.ParseUint(keys["CHAP_I"], 10, 8)
	if err != nil {
		return nil, err
	}
	challenge, err := hex.DecodeString(strings.TrimPrefix(keys["CHAP_C"], "0x"))
	if err != nil {
		return nil, err
	}
	chap := cairn.AttachmentCHAP(as.ID, drivertest.VolumeSecret(as.ID))
	response := md5.Sum(append(append([]byte{byte(id)}, chap.Password...), challenge...))
	const toOperationalStage = 0x81
	_, err = s.sendLogin(toOperationalStage, "CHAP_N="+chap.User, fmt.Sprintf("CHAP_R=0x%x", response))
	return s, err
}

// FinishLogin completes the login that Authenticate has started.
func (s *Session) FinishLogin() error {
	const toFullFeaturePhase = 0x87
	_, err := s.sendLogin(toFullFeaturePhase, strings.Fields(`HeaderDigest=None DataDigest=None InitialR2T=Yes ImmediateData=Yes
		MaxBurstLength=262144 FirstBurstLength=65536 DefaultTime2Wait=2 DefaultTime2Retain=0 MaxOutstandingR2T=1 ErrorRecoveryLevel=0
		IFMarker=No OFMarker=No MaxConnections=1 MaxRecvDataSegmentLength=262144 DataPDUInOrder=Yes DataSequenceInOrder=Yes`)...)
	return err
}

// Connect logs in as the rule's host.
func Connect(t *testing.T, at cairn.ExportLocation, as cairn.AccessRule) (*Session, error) {
	s, err := Authenticate(t, at, as)
	if err != nil {
		return nil, err
	}
	return s, s.FinishLogin()
}

// sendLogin sends one login request, and closes the connection if it fails.
func (s *Session) sendLogin(stages byte, pairs ...string) (map[string]string, error) {
	header := [48]byte{0: 0x43, 1: stages, 8: 0x80, 13: 1} // the ISID is the same in every session
	header, text, err := s.roundTrip(header, []byte(strings.Join(pairs, "\x00")+"\x00"))
	if err == nil && header[36] != 0 {
		err = fmt.Errorf("login rejected with status %x", header[36:38])
	}
	if err != nil {
		_ = s.conn.Close()
		return nil, err
	}
	keys := make(map[string]string)
	for pair := range strings.SplitSeq(string(text), "\x00") {
		key, value, _ := strings.Cut(pair, "=")
		keys[key] = value
	}
	return keys, nil
}

// roundTrip sends a PDU and returns the response that carries its status, together with all data
// received.
func (s *Session) roundTrip(header [48]byte, out []byte) (_ [48]byte, in []byte, err error) {
	binary.BigEndian.PutUint32(header[4:], uint32(len(out)))
	binary.BigEndian.PutUint32(header[16:], s.command) // task tag
	binary.BigEndian.PutUint32(header[24:], s.command)
	binary.BigEndian.PutUint32(header[28:], s.nextStatus)
	if _, err := s.conn.Write(append(append(header[:], out...), make([]byte, -len(out)&3)...)); err != nil {
		return header, nil, err
	}
	for {
		if _, err := io.ReadFull(s.conn, header[:]); err != nil {
			return header, nil, err
		}
		size := int(binary.BigEndian.Uint32(header[4:]) & 0xffffff)
		data := make([]byte, size+(-size&3))
		if _, err := io.ReadFull(s.conn, data); err != nil {
			return header, nil, err
		}
		in = append(in, data[:size]...)
		const nopIn, dataIn, hasStatus = 0x20, 0x25, 1
		if opcode := header[0] & 0x3f; opcode != nopIn && (opcode != dataIn || header[1]&hasStatus != 0) {
			s.nextStatus = binary.BigEndian.Uint32(header[24:]) + 1
			return header, in, nil
		}
	}
}

// executeSCSI runs a SCSI command that either sends the data in out or receives inSize bytes. It
// repeats the command after a check condition, which is how a target reports a unit attention.
func (s *Session) executeSCSI(cdb, out []byte, inSize int) (status byte, in []byte, err error) {
	const read, write, attempts = 0xc1, 0xa1, 4
	request := [48]byte{0: 0x01, 1: read, 9: 1}
	if len(out) > 0 {
		request[1] = write
	}
	binary.BigEndian.PutUint32(request[20:], uint32(len(out)+inSize))
	copy(request[32:], cdb)
	for range attempts {
		var response [48]byte
		response, in, err = s.roundTrip(request, out)
		if s.command++; err == nil {
			s.Responses++
		}
		if status = response[3]; err != nil || status != StatusCheckCondition {
			break
		}
	}
	return status, in, err
}

// Write fills one sector with a byte, and returns the SCSI status.
func (s *Session) Write(sector uint32, sectorSize int, with byte) (byte, error) {
	cdb := []byte{0: 0x2a, 1: 0x08, 8: 1, 9: 0} // WRITE(10) with FUA
	binary.BigEndian.PutUint32(cdb[2:], sector)
	status, _, err := s.executeSCSI(cdb, []byte(strings.Repeat(string(rune(with)), sectorSize)), 0)
	return status, err
}

// Capacity is the response to READ CAPACITY(16).
type Capacity struct {
	Size, SectorSize int64
	CanDiscard       bool
}

// Capacity reads the disk's geometry.
func (s *Session) Capacity() (Capacity, error) {
	const size = 32
	status, in, err := s.executeSCSI([]byte{0: 0x9e, 1: 0x10, 13: size}, nil, size)
	if err != nil || status != StatusGood || len(in) < size {
		return Capacity{}, fmt.Errorf("read capacity: status %#x, %d bytes, error %v", status, len(in), err) //nolint:errorlint // may be nil
	}
	sector := int64(binary.BigEndian.Uint32(in[8:]))
	return Capacity{Size: int64(binary.BigEndian.Uint64(in)+1) * sector, SectorSize: sector, CanDiscard: in[14]&0x80 != 0}, nil
}
