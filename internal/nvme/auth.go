package nvme

import (
	"bytes"
	"crypto/hmac"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/nvme/wire"
)

// The explanations of a failed authentication.
const (
	authFailed           = 1
	authProtocolUnusable = 2
	authConcatMismatch   = 3
	authHashUnusable     = 4
	authGroupUnusable    = 5
	authIncorrectPayload = 6
	authIncorrectMessage = 7
)

// authenticator is the controller's side of DH-HMAC-CHAP on one queue. It selects the null group,
// because the keys are random, and no session key is needed.
type authenticator struct {
	keys      cairn.DHCHAP
	challenge wire.Challenge // Its Value is nil unless a reply is due.
	next      []byte         // the message that the host must fetch
	failure   error          // set if that is a failure
}

func newAuthenticator(c *controller) *authenticator {
	return &authenticator{
		keys:      cairn.AttachmentDHCHAP(c.target.config.Secret(c.rule.ID)),
		challenge: wire.Challenge{Host: c.host, Subsystem: cairn.SubsystemNQN(c.volume, c.rule.ID)},
	}
}

// receiveAuthMessage runs Authentication Send.
func (q *queue) receiveAuthMessage(cmd *wire.Command, message []byte) response {
	a := q.auth
	if cmd.Dword(10)&^0xff != wire.AuthProtocol || len(message) < 8 || a.failure != nil {
		return q.refuse(wire.InvalidField|wire.DoNotRetry, errors.New("its authentication is malformed"))
	}
	kind, transaction := wire.AuthMessage(binary.BigEndian.Uint16(message)), binary.LittleEndian.Uint16(message[4:])
	switch {
	case kind == wire.AuthNegotiate:
		a.challenge.Transaction, a.challenge.Sequence = transaction, max(1, q.target.serial.Add(1))
		a.negotiate(message)
	case kind == wire.AuthFailure2:
		return q.refuse(wire.Success, errors.New("it does not accept the controller's key"))
	case kind == wire.AuthSuccess2 && q.isAdmitted:
	case kind != wire.AuthReply || a.challenge.Value == nil || transaction != a.challenge.Transaction:
		a.fail(authIncorrectMessage, "it sends an unexpected message")
	case a.verifyReply(message):
		if err := q.admit(); err != nil {
			return q.refuse(wire.ControllerBusy, err)
		}
	}
	return response{}
}

// sendAuthMessage runs Authentication Receive.
func (q *queue) sendAuthMessage(cmd *wire.Command) response {
	message := q.auth.next
	if q.auth.next = nil; cmd.Dword(10)&^0xff != wire.AuthProtocol || message == nil {
		return q.refuse(wire.CommandSequence|wire.DoNotRetry, errors.New("it requests an authentication message out of turn"))
	}
	if q.auth.failure != nil {
		q.refuse(wire.Success, q.auth.failure)
	}
	return response{data: message}
}

func (a *authenticator) fail(explanation byte, text string) {
	a.next, a.failure = wire.NewAuthMessage(wire.AuthFailure1, a.challenge.Transaction, 8), errors.New(text)
	a.next[6], a.next[7] = 1, explanation
}

// negotiate answers the host's lists of protocols, hashes and groups with a challenge.
func (a *authenticator) negotiate(message []byte) {
	const descriptorSize, maxListLength = 64, 30
	count, descriptors := int(message[7]), message[8:]
	if len(descriptors) < count*descriptorSize {
		a.fail(authIncorrectPayload, "its negotiation is truncated")
		return
	}
	all := slices.Collect(slices.Chunk(descriptors[:count*descriptorSize], descriptorSize))
	i := slices.IndexFunc(all, func(d []byte) bool { return d[0] == wire.DHCHAP })
	switch {
	case message[6] != 0:
		a.fail(authConcatMismatch, "it requests TLS")
	case i < 0:
		a.fail(authProtocolUnusable, "it does not offer DH-HMAC-CHAP")
	case bytes.IndexByte(all[i][4:][:min(all[i][2], maxListLength)], wire.SHA256) < 0:
		a.fail(authHashUnusable, "it does not offer SHA-256")
	case bytes.IndexByte(all[i][4+maxListLength:][:min(all[i][3], maxListLength)], wire.NullGroup) < 0:
		a.fail(authGroupUnusable, "it does not offer the null group")
	default:
		a.next = wire.NewAuthMessage(wire.AuthChallenge, a.challenge.Transaction, wire.AuthHeaderSize+wire.HashSize)
		a.next[6], a.next[8], a.next[9] = wire.HashSize, wire.SHA256, wire.NullGroup
		binary.LittleEndian.PutUint32(a.next[12:], a.challenge.Sequence)
		a.challenge.Value = a.next[wire.AuthHeaderSize:]
		_, _ = rand.Read(a.challenge.Value) // It never fails.
	}
}

// verifyReply reports whether the host has its key. It also answers the host's challenge, if any.
func (a *authenticator) verifyReply(message []byte) bool {
	challenge, hasOwnChallenge := a.challenge, len(message) > 8 && message[8]&1 != 0
	a.challenge.Value = nil
	if len(message) < wire.AuthHeaderSize+wire.HashSize || message[6] != wire.HashSize || hasOwnChallenge && len(message) < wire.AuthHeaderSize+2*wire.HashSize {
		a.fail(authIncorrectPayload, "its reply is malformed")
		return false
	}
	values := message[wire.AuthHeaderSize:]
	if !hmac.Equal(values[:wire.HashSize], challenge.HostResponse(a.keys.HostKey)) {
		a.fail(authFailed, "its key is wrong; each attachment has its own")
		return false
	}
	a.next = wire.NewAuthMessage(wire.AuthSuccess1, challenge.Transaction, wire.AuthHeaderSize)
	if a.next[6] = wire.HashSize; hasOwnChallenge {
		challenge.Value, challenge.Sequence = values[wire.HashSize:][:wire.HashSize], binary.LittleEndian.Uint32(message[12:])
		a.next[8] = 1
		a.next = append(a.next, challenge.ControllerResponse(a.keys.ControllerKey)...)
	}
	return true
}
