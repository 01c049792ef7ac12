package wire

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/binary"
)

// AuthProtocol is dword 10 of the commands that carry DH-HMAC-CHAP.
const AuthProtocol = 0xe9<<24 | 1<<16 | 1<<8

// AuthMessage is the type and the ID of a message, which are its first two bytes.
type AuthMessage uint16

// The messages.
const (
	AuthNegotiate AuthMessage = 0x0000
	AuthFailure2  AuthMessage = 0x00f0
	AuthFailure1  AuthMessage = 0x00f1
	AuthChallenge AuthMessage = 0x0101
	AuthReply     AuthMessage = 0x0102
	AuthSuccess1  AuthMessage = 0x0103
	AuthSuccess2  AuthMessage = 0x0104
)

const (
	// AuthHeaderSize is the size of a DH-HMAC-CHAP message before its challenges and responses.
	AuthHeaderSize = 16
	// DHCHAP, SHA256 and NullGroup identify the protocol, the hash and the Diffie-Hellman group.
	DHCHAP, SHA256, NullGroup = 1, 1, 0
	// HashSize is the size of a challenge and of a response.
	HashSize = sha256.Size
)

// NewAuthMessage returns a message of that size, of which only the type and the transaction are set.
func NewAuthMessage(m AuthMessage, transaction uint16, size int) []byte {
	b := make([]byte, size)
	binary.BigEndian.PutUint16(b, uint16(m))
	binary.LittleEndian.PutUint16(b[4:], transaction)
	return b
}

// Challenge is what one side of a transaction must sign.
type Challenge struct {
	Value           []byte
	Sequence        uint32
	Transaction     uint16
	Host, Subsystem string
}

// HostResponse proves that the host has its key.
func (c Challenge) HostResponse(key []byte) []byte {
	return c.sign(key, "HostHost"+c.Host+"\x00"+c.Subsystem)
}

// ControllerResponse proves that the controller has its key.
func (c Challenge) ControllerResponse(key []byte) []byte {
	return c.sign(key, "Controller"+c.Subsystem+"\x00"+c.Host)
}

func (c Challenge) sign(key []byte, names string) []byte {
	mac := hmac.New(sha256.New, key)
	mac.Write(c.Value)
	mac.Write(binary.LittleEndian.AppendUint16(binary.LittleEndian.AppendUint32(nil, c.Sequence), c.Transaction))
	mac.Write([]byte("\x00" + names)) // The first byte says that no TLS session follows.
	return mac.Sum(nil)
}
