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
	"github.com/cairn-storage/cairn/internal/block/export"
)

// Limits on what an unauthenticated client may send.
const (
	maxName    = 4096 // maximum string length in the NBD specification
	maxOption  = 4 * maxName
	maxOptions = 64
)

// Block size constraints that the server announces to clients.
const (
	minBlock       = 1
	preferredBlock = 4096
	maxPayload     = export.MaxPayload
)

// errClosed means that the connection was closed normally, so no reply is sent.
var errClosed = errors.New("connection closed")

// optionError is an error reply to a handshake option. Its text is sent to the client.
type optionError struct {
	reply optionReply
	text  string
}

func (r *optionError) Error() string { return r.text }

// volumeAccess describes a volume and the access that one client is granted to it.
type volumeAccess struct {
	// volume is the local volume, or nil if another node serves it.
	volume     *export.Volume
	upstream   *upstream // connection to the serving node; nil for a local volume
	level      export.Level
	size       int64
	sectorSize int64
	state      nbdclient.State
}

// minBlockSize is the minimum block size to announce. NBD has no other way to report a sector size,
// and clients assume 512 bytes.
func (o volumeAccess) minBlockSize() uint32 {
	if o.sectorSize == cairn.LargeSectorSize {
		return cairn.LargeSectorSize
	}
	return minBlock
}

// closeUpstream closes the connection to the node that serves a forwarded volume, if there is one.
func (o volumeAccess) closeUpstream() {
	if o.upstream != nil {
		o.upstream.close()
	}
}

// query is a client's request for a volume.
type query struct {
	credential
	nbdclient.Forwarded // options that the client has negotiated

	isForwarded bool // whether another node forwards the connection
	isProbe     bool // whether to only check access, without opening the volume
}

// transmissionFlags returns the NBD flags that tell the client which commands it can use.
func (o volumeAccess) transmissionFlags(structured bool) uint16 {
	if o.upstream != nil {
		return o.upstream.server.Flags
	}
	flags := volumeHasFlags | volumeFlush | volumeFUA | volumeMultiConn | volumeCache
	if o.level < export.LevelIncoming {
		flags |= volumeReadOnly
	} else {
		flags |= volumeTrim | volumeZeroes | volumeFastZeroes
	}
	if structured {
		flags |= volumeDF
	}
	return flags
}

// handshake is the fixed newstyle negotiation with one client. It never reads ahead, so plaintext
// sent before STARTTLS cannot be mistaken for data sent over TLS.
type handshake struct {
	conn net.Conn
	tls  *tls.Config // server's TLS configuration; nil disables TLS
	// allowPlain permits clients without TLS.
	allowPlain bool
	// find looks up the volume that a client requests. Its errors have the type *optionError.
	find func(query) (volumeAccess, error)

	encrypted   bool
	isForwarded bool
	certificate string
	session     session
	// contextExport is the export name for which the client has selected base:allocation.
	contextExport *string
}

// session is the result of a successful handshake.
type session struct {
	volumeAccess
	conn       net.Conn // the client's connection, wrapped in TLS if that was negotiated
	encrypted  bool
	credential credential
	structured bool
	allocation bool
	knowsState bool // whether the client has requested Cairn's volume state (infoState)
}

// run performs the handshake. It returns errClosed if the client aborts or disconnects between
// options.
func (h *handshake) run(ctx context.Context) (session, error) {
	hello := binary.BigEndian.AppendUint64(nil, magicServer)
	hello = binary.BigEndian.AppendUint64(hello, magicOption)
	hello = binary.BigEndian.AppendUint16(hello, flagFixedNewstyle|flagNoZeroes)
	if _, err := h.conn.Write(hello); err != nil {
		return session{}, err
	}
	var response [4]byte
	if _, err := io.ReadFull(h.conn, response[:]); err != nil {
		return session{}, err
	}
	flags := binary.BigEndian.Uint32(response[:])
	if flags&^(flagFixedNewstyle|flagNoZeroes) != 0 {
		return session{}, fmt.Errorf("unknown client flags %#x", flags)
	}
	for range maxOptions {
		option, data, err := h.readOption()
		if err != nil {
			return session{}, err
		}
		if flags&flagFixedNewstyle == 0 && option != optExportName {
			return session{}, fmt.Errorf("option %d from a client without fixed newstyle", option)
		}
		done, err := h.handleOption(ctx, option, data, flags&flagNoZeroes != 0)
		if done || err != nil {
			h.session.conn, h.session.encrypted = h.conn, h.encrypted
			return h.session, err
		}
	}
	return session{}, fmt.Errorf("more than %d options", maxOptions)
}

// readOption reads the next option and its data.
func (h *handshake) readOption() (option, []byte, error) {
	var header [16]byte
	if _, err := io.ReadFull(h.conn, header[:]); errors.Is(err, io.EOF) {
		return 0, nil, errClosed
	} else if err != nil {
		return 0, nil, err
	}
	if magic := binary.BigEndian.Uint64(header[:]); magic != magicOption {
		return 0, nil, fmt.Errorf("invalid option magic %#x", magic)
	}
	length := binary.BigEndian.Uint32(header[12:])
	if length > maxOption {
		return 0, nil, fmt.Errorf("option of %d bytes is too long", length)
	}
	data := make([]byte, length)
	_, err := io.ReadFull(h.conn, data)
	return option(binary.BigEndian.Uint32(header[8:])), data, err
}

// handleOption replies to one option. done is true once the client has selected a volume.
func (h *handshake) handleOption(ctx context.Context, option option, data []byte, noZeroes bool) (done bool, err error) {
	switch {
	case option == optAbort:
		// Ignore a write error, because a client that aborts need not wait for the reply.
		_ = h.reply(option, repAck, nil)
		return false, errClosed
	case option == optExportName:
		return true, h.handleExportName(string(data), noZeroes)
	case option == optStartTLS && h.tls != nil && !h.encrypted && len(data) == 0:
		return false, h.startTLS(ctx)
	}
	err = h.dispatchOption(option, data)
	var rejected *optionError
	if errors.As(err, &rejected) {
		return false, h.reply(option, rejected.reply, []byte(rejected.text))
	}
	return option == optGo && err == nil, err
}

// dispatchOption handles the handshake options that the protocol allows the server to reject with
// an error reply. It returns an *optionError to reject one.
func (h *handshake) dispatchOption(option option, data []byte) error {
	switch option {
	case optStartTLS:
		switch {
		case h.tls == nil:
			return &optionError{repErrPolicy, "this server has no TLS."}
		case h.encrypted:
			return &optionError{repErrInvalid, "TLS has begun already."}
		}
		return errMalformed
	case optList, optInfo, optGo, optStructuredReply, optListContexts, optSetContexts, optForwarded:
	default:
		if err := h.requireTLS(); err != nil {
			return err
		}
		return &optionError{repErrUnsup, "this server does not know the option."}
	}
	if err := h.requireTLS(); err != nil {
		return err
	}
	switch option {
	case optInfo, optGo:
		return h.handleInfoOption(option, data)
	case optListContexts, optSetContexts:
		return h.handleMetaContexts(option, data)
	case optForwarded:
		return h.handleForwardedOption(data)
	}
	if len(data) > 0 {
		return errMalformed
	}
	// NBD_OPT_LIST returns an empty list, because authorized clients know their volume's name.
	if option == optStructuredReply {
		h.session.structured = true
	}
	return h.reply(option, repAck, nil)
}

var errMalformed = &optionError{repErrInvalid, "the data of the option is malformed."}

// handleForwardedOption records that the peer is forwarding a client's connection. The option can
// only restrict access, so the peer need not prove that it is a cluster node.
func (h *handshake) handleForwardedOption(data []byte) error {
	if len(data) != 1 {
		return errMalformed
	}
	if h.isForwarded = true; data[0] != 0 && !h.allowPlain {
		return errNeedsTLS
	}
	return h.reply(optForwarded, repAck, nil)
}

var errNeedsTLS = &optionError{repErrTLSReqd, "this server needs TLS: use nbds://, or the TLS options of the client."}

// requireTLS returns errNeedsTLS if the connection is unencrypted and the server requires TLS.
func (h *handshake) requireTLS() error {
	if h.encrypted || h.allowPlain {
		return nil
	}
	return errNeedsTLS
}

// startTLS upgrades the connection to TLS and discards the options negotiated so far.
func (h *handshake) startTLS(ctx context.Context) error {
	if err := h.reply(optStartTLS, repAck, nil); err != nil {
		return err
	}
	conn := tls.Server(h.conn, h.tls)
	if err := conn.HandshakeContext(ctx); err != nil {
		return fmt.Errorf("TLS: %w", err)
	}
	h.conn, h.encrypted, h.session, h.contextExport = conn, true, session{}, nil
	if chains := conn.ConnectionState().VerifiedChains; len(chains) > 0 {
		h.certificate = chains[0][0].Subject.CommonName
	}
	return nil
}

// selectExport looks up the named volume and records it in the session.
func (h *handshake) selectExport(name string) error {
	q := query{credential: newCredential(name, h.certificate), isForwarded: h.isForwarded}
	q.IsPlain, q.IsStructured, q.HasAllocation = !h.encrypted, h.session.structured, h.contextExport != nil && *h.contextExport == name
	found, err := h.find(q)
	if err != nil {
		return err
	}
	h.session.volumeAccess, h.session.credential, h.session.allocation, h.session.knowsState = found, q.credential, q.HasAllocation, false
	return nil
}

// handleExportName handles the legacy NBD_OPT_EXPORT_NAME, which can only be rejected by closing
// the connection.
func (h *handshake) handleExportName(name string, noZeroes bool) error {
	if err := h.requireTLS(); err != nil {
		return err
	}
	if err := h.selectExport(name); err != nil {
		return err
	}
	response := binary.BigEndian.AppendUint64(nil, uint64(h.session.size))
	response = binary.BigEndian.AppendUint16(response, h.session.transmissionFlags(h.session.structured))
	if !noZeroes {
		response = append(response, make([]byte, 124)...)
	}
	_, err := h.conn.Write(response)
	return err
}

// handleInfoOption handles NBD_OPT_INFO and NBD_OPT_GO. Both describe a volume, and NBD_OPT_GO also
// selects it.
func (h *handshake) handleInfoOption(option option, data []byte) error {
	name, rest, ok := cutLengthPrefixedString(data)
	if !ok || len(rest) < 2 || len(rest) != 2+2*int(binary.BigEndian.Uint16(rest)) {
		return errMalformed
	}
	if err := h.selectExport(name); err != nil {
		return err
	}
	if option == optInfo {
		h.session.closeUpstream()
	}
	response := binary.BigEndian.AppendUint16(nil, infoExport)
	response = binary.BigEndian.AppendUint64(response, uint64(h.session.size))
	response = binary.BigEndian.AppendUint16(response, h.session.transmissionFlags(h.session.structured))
	if err := h.reply(option, repInfo, response); err != nil {
		return err
	}
	var wantsBlockSize bool
	for wanted := rest[2:]; len(wanted) > 0; wanted = wanted[2:] {
		kind := binary.BigEndian.Uint16(wanted)
		wantsBlockSize = wantsBlockSize || kind == infoBlockSize
		h.session.knowsState = h.session.knowsState || kind == infoState
	}
	if wantsBlockSize {
		response := binary.BigEndian.AppendUint16(nil, infoBlockSize)
		for _, size := range []uint32{h.session.minBlockSize(), preferredBlock, maxPayload} {
			response = binary.BigEndian.AppendUint32(response, size)
		}
		if err := h.reply(option, repInfo, response); err != nil {
			return err
		}
	}
	if h.session.knowsState {
		if err := h.reply(option, repInfo, encodeVolumeState(h.session.state)); err != nil {
			return err
		}
	}
	return h.reply(option, repAck, nil)
}

func encodeVolumeState(state nbdclient.State) []byte {
	var flags byte
	if state.CanResume {
		flags |= stateCanResume
	}
	if state.IsIncoming {
		flags |= stateIncoming
	}
	if state.IsShared {
		flags |= stateShared
	}
	if state.IsForwarded {
		flags |= stateForwarded
	}
	return append(append(binary.BigEndian.AppendUint16(nil, infoState), flags), state.Verifier...)
}

// handleMetaContexts lists or selects the metadata contexts for BLOCK_STATUS. Only base:allocation
// is supported.
func (h *handshake) handleMetaContexts(option option, data []byte) error {
	if option == optSetContexts {
		h.contextExport = nil
	}
	name, rest, ok := cutLengthPrefixedString(data)
	if !ok || len(rest) < 4 || !h.session.structured {
		return errMalformed
	}
	count := binary.BigEndian.Uint32(rest)
	rest = rest[4:]
	found := count == 0 && option == optListContexts
	for range count {
		var query string
		if query, rest, ok = cutLengthPrefixedString(rest); !ok {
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
			h.contextExport, id = &name, allocationID
		}
		if err := h.reply(option, repContext, append(binary.BigEndian.AppendUint32(nil, id), allocation...)); err != nil {
			return err
		}
	}
	return h.reply(option, repAck, nil)
}

// cutLengthPrefixedString splits a length-prefixed string off the start of b.
func cutLengthPrefixedString(b []byte) (s string, rest []byte, ok bool) {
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
