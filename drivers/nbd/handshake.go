package nbd

import (
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"

	"github.com/cairn-storage/cairn"
	nbdclient "github.com/cairn-storage/cairn/drivers/nbd/client"
)

// What a client may send before it has shown a credential.
const (
	maxName    = 4096 // bytes of a string, by the specification
	maxOption  = 4 * maxName
	maxOptions = 64
)

// Sizes of requests that clients are told.
const (
	minBlock       = 1
	preferredBlock = 4096
	maxPayload     = 32 << 20
)

// errEnded: the connection has ended in a way that nothing is wrong with, and there is nobody to answer.
var errEnded = errors.New("the connection has ended")

// refusal is an answer during the handshake that tells the client why it does not get what it wants.
type refusal struct {
	reply optionReply
	text  string
}

func (r *refusal) Error() string { return r.text }

// offer is a volume as a client gets it.
type offer struct {
	volume     *volume   // nil if another node serves the volume
	upstream   *upstream // the connection to that node
	level      level
	size       int64
	sectorSize int64
	state      nbdclient.State
}

// minBlock is the minimum block size to announce. NBD has no other way to report a sector size, and
// clients assume 512 bytes.
func (o offer) minBlock() uint32 {
	if o.sectorSize == cairn.LargeSectorSize {
		return cairn.LargeSectorSize
	}
	return minBlock
}

// release closes the connection to the other node, if there is one.
func (o offer) release() {
	if o.upstream != nil {
		o.upstream.close()
	}
}

// query is a client's request for a volume.
type query struct {
	credential
	nbdclient.Forwarded // what the client has negotiated

	isForwarded bool // by another node
	isProbe     bool // only the client's access matters; nothing is opened
}

// flags says what the client can do with the volume.
func (o offer) flags(structured bool) uint16 {
	if o.upstream != nil {
		return o.upstream.server.Flags
	}
	flags := volumeHasFlags | volumeFlush | volumeFUA | volumeMultiConn | volumeCache
	if o.level < levelWrite {
		flags |= volumeReadOnly
	} else {
		flags |= volumeTrim | volumeZeroes | volumeFastZeroes
	}
	if structured {
		flags |= volumeDF
	}
	return flags
}

// handshake is the fixed newstyle negotiation with one client. It reads no byte further than it has to, so nothing that was sent before
// TLS can be taken for something that was sent within.
type handshake struct {
	conn net.Conn
	tls  *tls.Config // nil offers none
	// plain lets clients in without TLS.
	plain bool
	// find says what a client gets; its errors are *refusal.
	find func(query) (offer, error)

	encrypted   bool
	isForwarded bool
	certificate string
	agreed      agreement
	// mapped is the name of the volume that the client has chosen base:allocation for.
	mapped *string
}

// agreement is what a handshake has led to.
type agreement struct {
	offer
	conn       net.Conn // with TLS, if that was agreed
	credential credential
	structured bool
	allocation bool
	knowsState bool // the client has requested infoState
}

// run returns what the client and we have agreed on, or errEnded, or why there is no way to go on.
func (h *handshake) run(ctx context.Context) (agreement, error) {
	hello := binary.BigEndian.AppendUint64(nil, magicServer)
	hello = binary.BigEndian.AppendUint64(hello, magicOption)
	hello = binary.BigEndian.AppendUint16(hello, flagFixedNewstyle|flagNoZeroes)
	if _, err := h.conn.Write(hello); err != nil {
		return agreement{}, err
	}
	var answer [4]byte
	if _, err := io.ReadFull(h.conn, answer[:]); err != nil {
		return agreement{}, err
	}
	flags := binary.BigEndian.Uint32(answer[:])
	if flags&^(flagFixedNewstyle|flagNoZeroes) != 0 {
		return agreement{}, fmt.Errorf("unknown client flags %#x", flags)
	}
	for range maxOptions {
		option, data, err := h.next()
		if err != nil {
			return agreement{}, err
		}
		if flags&flagFixedNewstyle == 0 && option != optExportName {
			return agreement{}, fmt.Errorf("option %d from a client without fixed newstyle", option)
		}
		done, err := h.answer(ctx, option, data, flags&flagNoZeroes != 0)
		if done || err != nil {
			h.agreed.conn = h.conn
			return h.agreed, err
		}
	}
	return agreement{}, fmt.Errorf("more than %d options", maxOptions)
}

// next reads an option.
func (h *handshake) next() (option, []byte, error) {
	var header [16]byte
	if _, err := io.ReadFull(h.conn, header[:]); errors.Is(err, io.EOF) {
		return 0, nil, errEnded
	} else if err != nil {
		return 0, nil, err
	}
	if magic := binary.BigEndian.Uint64(header[:]); magic != magicOption {
		return 0, nil, fmt.Errorf("%#x where an option has to begin", magic)
	}
	length := binary.BigEndian.Uint32(header[12:])
	if length > maxOption {
		return 0, nil, fmt.Errorf("an option of %d bytes", length)
	}
	data := make([]byte, length)
	_, err := io.ReadFull(h.conn, data)
	return option(binary.BigEndian.Uint32(header[8:])), data, err
}

// answer deals with one option. done: the client has its volume.
func (h *handshake) answer(ctx context.Context, option option, data []byte, noZeroes bool) (done bool, err error) {
	switch {
	case option == optAbort:
		_ = h.reply(option, repAck, nil) // the client may be gone already, as it may
		return false, errEnded
	case option == optExportName:
		return true, h.exportName(string(data), noZeroes)
	case option == optStartTLS && h.tls != nil && !h.encrypted && len(data) == 0:
		return false, h.startTLS(ctx)
	}
	err = h.negotiate(option, data)
	var refused *refusal
	if errors.As(err, &refused) {
		return false, h.reply(option, refused.reply, []byte(refused.text))
	}
	return option == optGo && err == nil, err
}

// negotiate deals with the options that can be refused.
func (h *handshake) negotiate(option option, data []byte) error {
	switch option {
	case optStartTLS:
		switch {
		case h.tls == nil:
			return &refusal{repErrPolicy, "this server has no TLS."}
		case h.encrypted:
			return &refusal{repErrInvalid, "TLS has begun already."}
		}
		return errMalformed
	case optList, optInfo, optGo, optStructuredReply, optListContexts, optSetContexts, optForwarded:
	default:
		if err := h.needTLS(); err != nil {
			return err
		}
		return &refusal{repErrUnsup, "this server does not know the option."}
	}
	if err := h.needTLS(); err != nil {
		return err
	}
	switch option {
	case optInfo, optGo:
		return h.info(option, data)
	case optListContexts, optSetContexts:
		return h.contexts(option, data)
	case optForwarded:
		return h.forwarded(data)
	}
	if len(data) > 0 {
		return errMalformed
	}
	// A list names nothing: whoever may use a volume knows its name.
	if option == optStructuredReply {
		h.agreed.structured = true
	}
	return h.reply(option, repAck, nil)
}

var errMalformed = &refusal{repErrInvalid, "the data of the option is malformed."}

// forwarded notes that the peer forwards a client's connection. The option only takes rights away,
// so the peer need not prove that it is a node.
func (h *handshake) forwarded(data []byte) error {
	if len(data) != 1 {
		return errMalformed
	}
	if h.isForwarded = true; data[0] != 0 && !h.plain {
		return errNeedsTLS
	}
	return h.reply(optForwarded, repAck, nil)
}

var errNeedsTLS = &refusal{repErrTLSReqd, "this server needs TLS: use nbds://, or the TLS options of the client."}

// needTLS refuses what a client may only ask within TLS.
func (h *handshake) needTLS() error {
	if h.encrypted || h.plain {
		return nil
	}
	return errNeedsTLS
}

// startTLS goes on with the same connection, encrypted, and forgets what was agreed before.
func (h *handshake) startTLS(ctx context.Context) error {
	if err := h.reply(optStartTLS, repAck, nil); err != nil {
		return err
	}
	conn := tls.Server(h.conn, h.tls)
	if err := conn.HandshakeContext(ctx); err != nil {
		return fmt.Errorf("TLS: %w", err)
	}
	h.conn, h.encrypted, h.agreed, h.mapped = conn, true, agreement{}, nil
	if chains := conn.ConnectionState().VerifiedChains; len(chains) > 0 {
		h.certificate = chains[0][0].Subject.CommonName
	}
	return nil
}

// choose makes the named volume the one that is agreed on.
func (h *handshake) choose(name string) error {
	q := query{credential: newCredential(name, h.certificate), isForwarded: h.isForwarded}
	q.IsPlain, q.IsStructured, q.HasAllocation = !h.encrypted, h.agreed.structured, h.mapped != nil && *h.mapped == name
	found, err := h.find(q)
	if err != nil {
		return err
	}
	h.agreed.offer, h.agreed.credential, h.agreed.allocation, h.agreed.knowsState = found, q.credential, q.HasAllocation, false
	return nil
}

// exportName is the old way to choose a volume, which knows no refusal but the end.
func (h *handshake) exportName(name string, noZeroes bool) error {
	if err := h.needTLS(); err != nil {
		return err
	}
	if err := h.choose(name); err != nil {
		return err
	}
	answer := binary.BigEndian.AppendUint64(nil, uint64(h.agreed.size))
	answer = binary.BigEndian.AppendUint16(answer, h.agreed.flags(h.agreed.structured))
	if !noZeroes {
		answer = append(answer, make([]byte, 124)...)
	}
	_, err := h.conn.Write(answer)
	return err
}

// info tells of a volume, and with optGo chooses it.
func (h *handshake) info(option option, data []byte) error {
	name, rest, ok := cutString(data)
	if !ok || len(rest) < 2 || len(rest) != 2+2*int(binary.BigEndian.Uint16(rest)) {
		return errMalformed
	}
	if err := h.choose(name); err != nil {
		return err
	}
	if option == optInfo {
		h.agreed.release()
	}
	answer := binary.BigEndian.AppendUint16(nil, infoExport)
	answer = binary.BigEndian.AppendUint64(answer, uint64(h.agreed.size))
	answer = binary.BigEndian.AppendUint16(answer, h.agreed.flags(h.agreed.structured))
	if err := h.reply(option, repInfo, answer); err != nil {
		return err
	}
	var wantsBlockSize bool
	for wanted := rest[2:]; len(wanted) > 0; wanted = wanted[2:] {
		kind := binary.BigEndian.Uint16(wanted)
		wantsBlockSize = wantsBlockSize || kind == infoBlockSize
		h.agreed.knowsState = h.agreed.knowsState || kind == infoState
	}
	if wantsBlockSize {
		answer := binary.BigEndian.AppendUint16(nil, infoBlockSize)
		for _, size := range []uint32{h.agreed.minBlock(), preferredBlock, maxPayload} {
			answer = binary.BigEndian.AppendUint32(answer, size)
		}
		if err := h.reply(option, repInfo, answer); err != nil {
			return err
		}
	}
	if h.agreed.knowsState {
		if err := h.reply(option, repInfo, encodeState(h.agreed.state)); err != nil {
			return err
		}
	}
	return h.reply(option, repAck, nil)
}

func encodeState(state nbdclient.State) []byte {
	var flags byte
	if state.IsShared {
		flags |= stateShared
	}
	if state.IsForwarded {
		flags |= stateForwarded
	}
	return append(append(binary.BigEndian.AppendUint16(nil, infoState), flags), state.Verifier...)
}

// contexts lists or chooses what BLOCK_STATUS tells of a volume: base:allocation or nothing.
func (h *handshake) contexts(option option, data []byte) error {
	if option == optSetContexts {
		h.mapped = nil
	}
	name, rest, ok := cutString(data)
	if !ok || len(rest) < 4 || !h.agreed.structured {
		return errMalformed
	}
	count := binary.BigEndian.Uint32(rest)
	rest = rest[4:]
	found := count == 0 && option == optListContexts
	for range count {
		var query string
		if query, rest, ok = cutString(rest); !ok {
			return errMalformed
		}
		found = found || query == allocation || query == "base:" && option == optListContexts
	}
	if len(rest) > 0 {
		return errMalformed
	}
	if _, err := h.find(query{credential: newCredential(name, h.certificate), isForwarded: h.isForwarded, isProbe: true}); err != nil {
		return err
	}
	if found {
		id := uint32(0)
		if option == optSetContexts {
			h.mapped, id = &name, allocationID
		}
		if err := h.reply(option, repContext, append(binary.BigEndian.AppendUint32(nil, id), allocation...)); err != nil {
			return err
		}
	}
	return h.reply(option, repAck, nil)
}

// cutString takes a string with its length in front from b.
func cutString(b []byte) (s string, rest []byte, ok bool) {
	if len(b) < 4 {
		return "", nil, false
	}
	length := binary.BigEndian.Uint32(b)
	if length > maxName || int(length) > len(b)-4 {
		return "", nil, false
	}
	return string(b[4 : 4+length]), b[4+length:], true
}

func (h *handshake) reply(option option, kind optionReply, data []byte) error {
	b := binary.BigEndian.AppendUint64(nil, magicReply)
	b = binary.BigEndian.AppendUint32(b, uint32(option))
	b = binary.BigEndian.AppendUint32(b, uint32(kind))
	b = binary.BigEndian.AppendUint32(b, uint32(len(data)))
	_, err := h.conn.Write(append(b, data...))
	return err
}
