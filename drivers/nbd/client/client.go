// Package client opens volumes over NBD with TLS, and reads and writes them one request at a time.
// Callers that need concurrent requests use Client.Conn. The package does not locate volumes.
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

// Constants from the NBD specification (github.com/NetworkBlockDevice/nbd, doc/proto.md).
const (
	magicServer  = 0x4e42444d41474943
	magicOption  = 0x49484156454F5054
	magicReply   = 0x3e889045565a9
	magicRequest = 0x25609513
	magicSimple  = 0x67446698
	clientFlags  = 3 // fixed newstyle, no zeroes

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
	stateCanResume = 1 << 2
	stateIncoming  = 1 << 3
)

// State holds Cairn's extra information about an open volume. It is zero for other servers and for
// older releases.
type State struct {
	// Verifier changes whenever the server may have lost writes that it acknowledged but did not
	// flush.
	Verifier string
	// IsShared is set if several hosts may write to the volume.
	IsShared bool
	// IsForwarded is set if the server forwards the connection to another node.
	IsForwarded bool
	// CanResume is set if the server knows the command Resume.
	CanResume bool
	// IsIncoming is set if this connection cannot write, because the host has not taken the volume
	// over.
	IsIncoming bool
}

// Client is a connection to an open volume.
type Client struct {
	Size     int64
	Flags    uint16 // transmission flags that the server announced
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

// Dial opens the volume at a URL such as nbds://host:port/name. timeout bounds the handshake and
// each request.
func Dial(ctx context.Context, address string, ca *x509.CertPool, timeout time.Duration) (*Client, error) {
	u, err := url.Parse(address)
	if err != nil || u.Scheme != "nbds" {
		return nil, fmt.Errorf("volume: %.20q is not the URL of a volume over TLS", address)
	}
	secure := &tls.Config{RootCAs: ca, ServerName: u.Hostname(), MinVersion: tls.VersionTLS12}
	return dial(ctx, u.Host, strings.TrimPrefix(u.Path, "/"), secure, timeout, nil)
}

// DialOnBehalfOf opens an export for a forwarded client. The server does not forward the connection
// again. Only Conn and Close can be used afterwards.
func DialOnBehalfOf(ctx context.Context, origin Forwarded, hostPort, name string, secure *tls.Config, timeout time.Duration) (*Client, error) {
	return dial(ctx, hostPort, name, secure, timeout, &origin)
}

func dial(ctx context.Context, hostPort, name string, secure *tls.Config, timeout time.Duration, origin *Forwarded) (*Client, error) {
	// Set no TCP user timeout for a forwarded client. That client may be unable to reconnect, so
	// the connection must survive while the server is busy.
	return connect(ctx, hostPort, timeout, origin == nil, func(c *Client) error { return c.selectExport(ctx, name, secure, origin) })
}

func connect(ctx context.Context, hostPort string, timeout time.Duration, useUserTimeout bool, handshake func(*Client) error) (*Client, error) {
	// A server that has lost power sends nothing. On an idle connection, keepalives detect that
	// after about 20 seconds.
	dialer := net.Dialer{Timeout: timeout, KeepAliveConfig: net.KeepAliveConfig{Enable: true, Idle: 5 * time.Second, Interval: 5 * time.Second, Count: 3}}
	if useUserTimeout {
		dialer.Control = setTCPUserTimeout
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

// setTCPUserTimeout makes the kernel close the connection when sent data stays unacknowledged for
// 20 seconds.
func setTCPUserTimeout(_, _ string, raw syscall.RawConn) (err error) {
	const userTimeout = 20 * time.Second
	failed := raw.Control(func(fd uintptr) {
		err = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(userTimeout.Milliseconds()))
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
	if _, err := c.conn.Write(binary.BigEndian.AppendUint32(nil, clientFlags)); err != nil {
		return err
	}
	if _, err := c.sendOption(optStartTLS, nil); err != nil {
		return err
	}
	tlsConn := tls.Client(c.conn, secure)
	if err := tlsConn.HandshakeContext(ctx); err != nil {
		return err
	}
	c.conn = tlsConn
	return nil
}

func (c *Client) selectExport(ctx context.Context, name string, secure *tls.Config, origin *Forwarded) error {
	if err := c.startTLS(ctx, secure); err != nil {
		return err
	}
	if origin != nil {
		if err := c.announceForwarding(name, *origin); err != nil {
			return err
		}
	}
	goRequest := binary.BigEndian.AppendUint16(appendString(nil, name), 2)
	goRequest = binary.BigEndian.AppendUint16(goRequest, infoBlockSize)
	infos, err := c.sendOption(optGo, binary.BigEndian.AppendUint16(goRequest, infoState))
	if err != nil {
		return err
	}
	export := infos[infoExport]
	if len(export) < 10 {
		return errors.New("the server did not report the volume's size")
	}
	c.Size, c.Flags = int64(binary.BigEndian.Uint64(export)), binary.BigEndian.Uint16(export[8:])
	if sizes := infos[infoBlockSize]; len(sizes) >= 4 {
		c.MinBlock = binary.BigEndian.Uint32(sizes)
	}
	if state := infos[infoState]; len(state) > 0 {
		c.State = State{
			Verifier: string(state[1:]), IsShared: state[0]&stateShared != 0, IsForwarded: state[0]&stateForwarded != 0,
			CanResume: state[0]&stateCanResume != 0, IsIncoming: state[0]&stateIncoming != 0,
		}
	}
	return c.conn.SetDeadline(time.Time{})
}

// announceForwarding marks the connection as forwarded, and repeats the options that the original
// client negotiated.
func (c *Client) announceForwarding(name string, origin Forwarded) error {
	plain := []byte{0}
	if origin.IsPlain {
		plain[0] = 1
	}
	_, err := c.sendOption(optForwarded, plain)
	// An older server rejects optForwarded. Ignore that, because such a server never forwards
	// connections itself. For a plaintext client, fail instead: the older server could not apply
	// its TLS policy.
	var rejected *RejectedError
	if errors.As(err, &rejected) && rejected.Reply == repErrUnsup && !origin.IsPlain {
		err = nil
	}
	if err == nil && origin.IsStructured {
		_, err = c.sendOption(optStructuredReply, nil)
	}
	if err == nil && origin.HasAllocation {
		_, err = c.sendOption(optSetContexts, appendString(binary.BigEndian.AppendUint32(appendString(nil, name), 1), "base:allocation"))
	}
	return err
}

func appendString(b []byte, s string) []byte {
	return append(binary.BigEndian.AppendUint32(b, uint32(len(s))), s...)
}

// sendOption sends an option and returns the data of the NBD_REP_INFO replies, keyed by information
// type.
func (c *Client) sendOption(option uint32, data []byte) (map[uint16][]byte, error) {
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
			return nil, errors.New("malformed reply to an option")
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

// Conn returns the connection, without a deadline, for callers that implement the transmission
// phase themselves.
func (c *Client) Conn() net.Conn { return c.conn }

// Read reads len(p) bytes at offset.
func (c *Client) Read(p []byte, offset int64) error {
	return c.roundTrip(Request{Command: Read, Offset: uint64(offset), Length: uint32(len(p))}, p)
}

// Write writes p at offset and returns once the data is durable on the server.
func (c *Client) Write(p []byte, offset int64) error {
	return c.roundTrip(Request{Command: Write, Flags: FlagFUA, Offset: uint64(offset), Length: uint32(len(p))}, p)
}

// Flush returns when every write that the server has acknowledged, on any connection, is durable.
func (c *Client) Flush() error { return c.roundTrip(Request{Command: Flush}, nil) }

// SetTimeout changes the time limit of each later request.
func (c *Client) SetTimeout(timeout time.Duration) { c.timeout = timeout }

// roundTrip sends one request and waits for its reply. After an error the request's outcome is
// unknown, and the client must be closed.
func (c *Client) roundTrip(q Request, p []byte) error {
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
	var header [ReplySize]byte
	if _, err := io.ReadFull(c.conn, header[:]); err != nil {
		return err
	}
	reply, err := ParseReply(header[:])
	switch {
	case err != nil:
		return err
	case reply.Cookie != c.cookie:
		return errors.New("reply has an unexpected cookie")
	case reply.Error != 0:
		return fmt.Errorf("error %d of the server: %w", reply.Error, syscall.Errno(reply.Error))
	case q.Command != Read:
		return nil
	}
	_, err = io.ReadFull(c.conn, p)
	return err
}

// Close sends a disconnect request and closes the connection.
func (c *Client) Close() error {
	_, err := c.conn.Write(Request{Command: Disconnect}.Append(nil))
	return errors.Join(err, c.conn.Close())
}
