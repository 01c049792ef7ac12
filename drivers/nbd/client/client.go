// Package client opens volumes over NBD with TLS, and reads and writes them with one request at a time. Conn is for those who do more. It does
// not know where volumes are.
package client

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/url"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// What the protocol calls these (github.com/NetworkBlockDevice/nbd, doc/proto.md).
const (
	magicServer   = 0x4e42444d41474943
	magicOption   = 0x49484156454F5054
	magicReply    = 0x3e889045565a9
	magicRequest  = 0x25609513
	magicSimple   = 0x67446698
	flagsOfClient = 3 // fixed newstyle, no zeroes

	optStartTLS        = 5
	optGo              = 7
	optStructuredReply = 8
	optSetContexts     = 10
	repAck             = 1
	repInfo            = 3
	repContext         = 4
	repErrUnsup        = 1<<31 + 1
	infoExport         = 0
	infoBlockSize      = 3
)

// Cairn's extensions; see the server's DESIGN.md.
const (
	optForwarded = 0x43414901
	infoState    = 0x4341

	stateShared    = 1 << 0
	stateForwarded = 1 << 1
)

// State is what a Cairn server reports about an open volume. It is zero for other servers and for
// older releases.
type State struct {
	// Verifier changes whenever the server may have lost writes that it acknowledged but did not flush.
	Verifier string
	// IsShared is set if several hosts may write to the volume.
	IsShared bool
	// IsForwarded is set if the server forwards the connection to another node.
	IsForwarded bool
}

// Client has a volume open.
type Client struct {
	Size     int64
	Flags    uint16 // what the server can do, as it says it
	State    State
	MinBlock uint32 // the minimum block size that the server has announced, or 0
	conn     net.Conn
	timeout  time.Duration
	cookie   uint64
}

// RejectedError is the server's error reply to an option of the handshake.
type RejectedError struct {
	Reply uint32
	Text  string
}

func (e *RejectedError) Error() string { return fmt.Sprintf("refused (%#x): %s", e.Reply, e.Text) }

// Forwarded describes the client on whose behalf a node opens a volume.
type Forwarded struct {
	IsPlain       bool // the client connected without TLS
	IsStructured  bool // the client negotiated structured replies
	HasAllocation bool // the client selected base:allocation
}

// Dial opens the volume of a URL such as nbds://host:port/name. timeout bounds this, and each request.
func Dial(ctx context.Context, address string, ca *x509.CertPool, timeout time.Duration) (*Client, error) {
	u, err := url.Parse(address)
	if err != nil || u.Scheme != "nbds" {
		return nil, fmt.Errorf("volume: %.20q is not the URL of a volume over TLS", address)
	}
	secure := &tls.Config{RootCAs: ca, ServerName: u.Hostname(), MinVersion: tls.VersionTLS12}
	return dial(ctx, u.Host, strings.TrimPrefix(u.Path, "/"), secure, timeout, nil)
}

// DialFor opens an export on behalf of another client. The server does not forward the connection
// again. Only Conn and Close can be used afterwards.
func DialFor(ctx context.Context, origin Forwarded, hostPort, name string, secure *tls.Config, timeout time.Duration) (*Client, error) {
	return dial(ctx, hostPort, name, secure, timeout, &origin)
}

func dial(ctx context.Context, hostPort, name string, secure *tls.Config, timeout time.Duration, origin *Forwarded) (*Client, error) {
	// A forwarded client may be unable to reconnect, so it waits for a busy server.
	return connect(ctx, hostPort, timeout, origin == nil, func(c *Client) error { return c.open(ctx, name, secure, origin) })
}

func connect(ctx context.Context, hostPort string, timeout time.Duration, isImpatient bool, handshake func(*Client) error) (*Client, error) {
	// A server whose machine has lost its power says nothing: it is given up after some 20 seconds of that.
	dialer := net.Dialer{Timeout: timeout, KeepAliveConfig: net.KeepAliveConfig{Enable: true, Idle: 5 * time.Second, Interval: 5 * time.Second, Count: 3}}
	if isImpatient {
		dialer.Control = impatient
	}
	conn, err := dialer.DialContext(ctx, "tcp", hostPort)
	if err != nil {
		return nil, fmt.Errorf("volume: %w", err)
	}
	c := &Client{conn: conn, timeout: timeout}
	stop := context.AfterFunc(ctx, func() { _ = conn.Close() })
	err = handshake(c)
	if !stop() {
		return nil, fmt.Errorf("volume: %w", ctx.Err())
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("volume: %w", err), conn.Close())
	}
	return c, nil
}

// impatient gives up a connection when what was sent is not acknowledged.
func impatient(_, _ string, raw syscall.RawConn) (err error) {
	const patience = 20 * time.Second
	failed := raw.Control(func(fd uintptr) {
		err = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(patience.Milliseconds()))
	})
	return errors.Join(failed, err)
}

func (c *Client) startTLS(ctx context.Context, secure *tls.Config) error {
	if err := c.conn.SetDeadline(time.Now().Add(c.timeout)); err != nil {
		return err
	}
	var hello [18]byte
	if _, err := io.ReadFull(c.conn, hello[:]); err != nil {
		return err
	}
	if binary.BigEndian.Uint64(hello[:]) != magicServer || binary.BigEndian.Uint64(hello[8:]) != magicOption {
		return errors.New("is not an NBD server")
	}
	if _, err := c.conn.Write(binary.BigEndian.AppendUint32(nil, flagsOfClient)); err != nil {
		return err
	}
	if _, err := c.negotiate(optStartTLS, nil); err != nil {
		return err
	}
	within := tls.Client(c.conn, secure)
	if err := within.HandshakeContext(ctx); err != nil {
		return err
	}
	c.conn = within
	return nil
}

func (c *Client) open(ctx context.Context, name string, secure *tls.Config, origin *Forwarded) error {
	if err := c.startTLS(ctx, secure); err != nil {
		return err
	}
	if origin != nil {
		if err := c.announce(name, *origin); err != nil {
			return err
		}
	}
	wish := binary.BigEndian.AppendUint16(appendString(nil, name), 2)
	wish = binary.BigEndian.AppendUint16(wish, infoBlockSize)
	infos, err := c.negotiate(optGo, binary.BigEndian.AppendUint16(wish, infoState))
	if err != nil {
		return err
	}
	export := infos[infoExport]
	if len(export) < 10 {
		return errors.New("the server does not say how large it is")
	}
	c.Size, c.Flags = int64(binary.BigEndian.Uint64(export)), binary.BigEndian.Uint16(export[8:])
	if sizes := infos[infoBlockSize]; len(sizes) >= 4 {
		c.MinBlock = binary.BigEndian.Uint32(sizes)
	}
	if state := infos[infoState]; len(state) > 0 {
		c.State = State{Verifier: string(state[1:]), IsShared: state[0]&stateShared != 0, IsForwarded: state[0]&stateForwarded != 0}
	}
	return c.conn.SetDeadline(time.Time{})
}

// announce marks the connection as forwarded, and repeats what the original client negotiated.
func (c *Client) announce(name string, origin Forwarded) error {
	plain := []byte{0}
	if origin.IsPlain {
		plain[0] = 1
	}
	_, err := c.negotiate(optForwarded, plain)
	// An older server never forwards, but it cannot decide about a client without TLS.
	var rejected *RejectedError
	if errors.As(err, &rejected) && rejected.Reply == repErrUnsup && !origin.IsPlain {
		err = nil
	}
	if err == nil && origin.IsStructured {
		_, err = c.negotiate(optStructuredReply, nil)
	}
	if err == nil && origin.HasAllocation {
		_, err = c.negotiate(optSetContexts, appendString(binary.BigEndian.AppendUint32(appendString(nil, name), 1), "base:allocation"))
	}
	return err
}

func appendString(b []byte, s string) []byte {
	return append(binary.BigEndian.AppendUint32(b, uint32(len(s))), s...)
}

// negotiate sends an option, and returns the information in the replies, by its type.
func (c *Client) negotiate(option uint32, data []byte) (map[uint16][]byte, error) {
	infos := make(map[uint16][]byte)
	b := binary.BigEndian.AppendUint64(nil, magicOption)
	b = binary.BigEndian.AppendUint32(b, option)
	b = binary.BigEndian.AppendUint32(b, uint32(len(data)))
	if _, err := c.conn.Write(append(b, data...)); err != nil {
		return nil, err
	}
	for {
		var header [20]byte
		if _, err := io.ReadFull(c.conn, header[:]); err != nil {
			return nil, err
		}
		kind, length := binary.BigEndian.Uint32(header[12:]), binary.BigEndian.Uint32(header[16:])
		if binary.BigEndian.Uint64(header[:]) != magicReply || length > 4096 {
			return nil, errors.New("no answer to an option")
		}
		text := make([]byte, length)
		if _, err := io.ReadFull(c.conn, text); err != nil {
			return nil, err
		}
		switch kind {
		case repAck:
			return infos, nil
		case repInfo:
			if len(text) >= 2 {
				infos[binary.BigEndian.Uint16(text)] = text[2:]
			}
		case repContext:
		default:
			return nil, &RejectedError{kind, string(text)}
		}
	}
}

// Conn is the connection, without a deadline, for whoever speaks the protocol by himself from now on.
func (c *Client) Conn() net.Conn { return c.conn }

// Read fills p with what is at the offset.
func (c *Client) Read(p []byte, offset int64) error {
	return c.request(Request{Command: Read, Offset: uint64(offset), Length: uint32(len(p))}, p)
}

// Write returns when p is on the disk of the server.
func (c *Client) Write(p []byte, offset int64) error {
	return c.request(Request{Command: Write, Flags: FlagFUA, Offset: uint64(offset), Length: uint32(len(p))}, p)
}

// Flush returns when every write that the server has acknowledged, on any connection, is durable.
func (c *Client) Flush() error { return c.request(Request{Command: Flush}, nil) }

// SetTimeout changes the time limit of each later request.
func (c *Client) SetTimeout(timeout time.Duration) { c.timeout = timeout }

// request does one command. After an error nobody knows what the server has done, and the client can only be closed.
func (c *Client) request(q Request, p []byte) error {
	if err := c.conn.SetDeadline(time.Now().Add(c.timeout)); err != nil {
		return err
	}
	c.cookie++
	q.Cookie = c.cookie
	if _, err := c.conn.Write(q.Append(nil)); err != nil {
		return err
	}
	if q.Command == Write {
		if _, err := c.conn.Write(p); err != nil {
			return err
		}
	}
	var answer [ReplySize]byte
	if _, err := io.ReadFull(c.conn, answer[:]); err != nil {
		return err
	}
	reply, err := ParseReply(answer[:])
	switch {
	case err != nil:
		return err
	case reply.Cookie != c.cookie:
		return errors.New("an answer to another question")
	case reply.Error != 0:
		return fmt.Errorf("error %d of the server: %w", reply.Error, syscall.Errno(reply.Error))
	case q.Command != Read:
		return nil
	}
	_, err = io.ReadFull(c.conn, p)
	return err
}

// Close ends the connection.
func (c *Client) Close() error {
	_, err := c.conn.Write(Request{Command: Disconnect}.Append(nil))
	return errors.Join(err, c.conn.Close())
}
