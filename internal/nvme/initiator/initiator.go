// Package initiator is a small NVMe/TCP host in user space.
package initiator

import (
	"context"
	"crypto/hmac"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/nvme/wire"
)

// Config specifies a path.
type Config struct {
	Dial            func(context.Context) (net.Conn, error)
	Host, Subsystem string
	// Keys may be empty. With a ControllerKey, the controller must authenticate itself.
	Keys    cairn.DHCHAP
	Digests wire.Digests
	// KeepAlive is the controller's timeout, or 0. The caller must then call Ping.
	KeepAlive time.Duration
	// WaitsForR2T sends the data of writes only when the controller requests it.
	WaitsForR2T bool
}

// Controller is a connected path. It is safe for concurrent use. The error of a failed command is
// its wire.Status. A call whose context ends closes the path.
type Controller struct {
	// ID differs between the paths to a volume. MaxTransfer limits a read or a write.
	ID          uint16
	MaxTransfer int

	config     Config
	admin, io  *queue
	sectorSize int64
}

// Connect creates a controller with one I/O queue, or with none for discovery.
func Connect(ctx context.Context, config Config) (*Controller, error) {
	c := &Controller{config: config, ID: wire.DynamicController}
	if err := c.connect(ctx); err != nil {
		c.Close()
		return nil, fmt.Errorf("subsystem %s: %w", config.Subsystem, err)
	}
	return c, nil
}

func (c *Controller) connect(ctx context.Context) (err error) {
	if c.admin, err = c.connectQueue(ctx, 0); err != nil {
		return err
	}
	const enable = 1 | 6<<16 | 4<<20 // with the sizes of queue entries
	if _, err := c.Admin(ctx, NewCommand(wire.OpFabrics, wire.FabricsSetProperty, 0, wire.PropertyConfig, enable), nil); err != nil {
		return err
	}
	if _, err := c.Admin(ctx, NewCommand(wire.OpSetFeatures, 0, wire.FeatureEvents, wire.EventANA|wire.EventNamespace|wire.EventDiscovery), nil); err != nil {
		return err
	}
	identity := make([]byte, wire.IdentifySize)
	if _, err := c.Admin(ctx, NewCommand(wire.OpIdentify, 0, wire.IdentifyController), identity); err != nil {
		return err
	}
	if c.MaxTransfer = 4096 << identity[77]; c.config.Subsystem == wire.DiscoveryNQN {
		return nil
	}
	namespace, err := c.Namespace(ctx)
	if err != nil {
		return err
	}
	c.sectorSize = namespace.SectorSize
	c.io, err = c.connectQueue(ctx, 1)
	return err
}

// NewCommand returns a command with the words from dword 10 on. The namespace of a fabrics command
// is its type.
func NewCommand(opcode byte, namespace uint32, words ...uint32) (cmd wire.Command) {
	cmd[0] = opcode
	cmd.SetDword(1, namespace)
	for i, word := range words {
		cmd.SetDword(10+i, word)
	}
	return cmd
}

func (c *Controller) connectQueue(ctx context.Context, id uint32) (*queue, error) {
	q, err := openQueue(ctx, c.config)
	if err != nil {
		return nil, err
	}
	result, err := q.run(ctx, NewCommand(wire.OpFabrics, wire.FabricsConnect, id<<16, queueSize-1, uint32(c.config.KeepAlive.Milliseconds())),
		wire.ConnectData{Controller: c.ID, Subsystem: c.config.Subsystem, Host: c.config.Host}.Encode())
	switch {
	case err != nil:
	case result&wire.FlagNeedsAuth != 0:
		err = c.authenticate(ctx, q)
	case c.config.Keys.ControllerKey != nil:
		err = fmt.Errorf("the controller does not authenticate itself: %w", cairn.ErrDenied)
	}
	if err != nil {
		q.close()
		return nil, err
	}
	c.ID, q.waitsForR2T = uint16(result), c.config.WaitsForR2T
	return q, nil
}

// authenticate runs DH-HMAC-CHAP with SHA-256 and the null group.
func (c *Controller) authenticate(ctx context.Context, q *queue) error {
	const transaction, size = 1, wire.AuthHeaderSize + 2*wire.HashSize
	send := func(message []byte) error {
		_, err := q.run(ctx, NewCommand(wire.OpFabrics, wire.FabricsAuthSend, wire.AuthProtocol, uint32(len(message))), message)
		return err
	}
	exchange := func(message []byte, want wire.AuthMessage) ([]byte, error) {
		if err := send(message); err != nil {
			return nil, err
		}
		response := make([]byte, size)
		_, err := q.run(ctx, NewCommand(wire.OpFabrics, wire.FabricsAuthReceive, wire.AuthProtocol, size), response)
		if err == nil && wire.AuthMessage(binary.BigEndian.Uint16(response)) != want {
			err = fmt.Errorf("authentication: failed with explanation %d: %w", response[7], cairn.ErrDenied)
		}
		return response, err
	}
	negotiate := wire.NewAuthMessage(wire.AuthNegotiate, transaction, 72)
	copy(negotiate[7:], []byte{1, wire.DHCHAP, 0, 1, 1, wire.SHA256}) // one protocol, one hash, one group
	message, err := exchange(negotiate, wire.AuthChallenge)
	if err != nil {
		return err
	}
	challenge := wire.Challenge{
		Value: message[wire.AuthHeaderSize:][:wire.HashSize], Sequence: binary.LittleEndian.Uint32(message[12:]),
		Transaction: transaction, Host: c.config.Host, Subsystem: c.config.Subsystem,
	}
	reply, keys := wire.NewAuthMessage(wire.AuthReply, transaction, size), c.config.Keys
	reply[6] = wire.HashSize
	if copy(reply[wire.AuthHeaderSize:], challenge.HostResponse(keys.HostKey)); keys.ControllerKey == nil {
		_, err = exchange(reply, wire.AuthSuccess1)
		return err
	}
	challenge.Value, challenge.Sequence, reply[8], reply[12] = reply[size-wire.HashSize:], 1, 1, 1
	_, _ = rand.Read(challenge.Value) // It never fails.
	if message, err = exchange(reply, wire.AuthSuccess1); err != nil {
		return err
	}
	if !hmac.Equal(message[wire.AuthHeaderSize:][:wire.HashSize], challenge.ControllerResponse(keys.ControllerKey)) {
		return fmt.Errorf("authentication: the controller has a wrong key: %w", cairn.ErrDenied)
	}
	return send(wire.NewAuthMessage(wire.AuthSuccess2, transaction, wire.AuthHeaderSize))
}

// Close closes the connections, without a flush.
func (c *Controller) Close() {
	for _, q := range []*queue{c.io, c.admin} {
		if q != nil {
			q.close()
			<-q.closed
		}
	}
}

// Admin runs any command on the admin queue, and returns its result.
func (c *Controller) Admin(ctx context.Context, cmd wire.Command, data []byte) (uint64, error) {
	return c.admin.run(ctx, cmd, data)
}

// IO runs any command on the I/O queue.
func (c *Controller) IO(ctx context.Context, cmd wire.Command, data []byte) error {
	_, err := c.io.run(ctx, cmd, data)
	return err
}

// Ping sends a keep-alive.
func (c *Controller) Ping(ctx context.Context) error {
	_, err := c.Admin(ctx, NewCommand(wire.OpKeepAlive, 0), nil)
	return err
}

// WaitEvent waits for a change, and returns the log page that describes it.
func (c *Controller) WaitEvent(ctx context.Context) (page byte, _ error) {
	result, err := c.Admin(ctx, NewCommand(wire.OpAsyncEvent, 0), nil)
	return byte(result >> 16), err
}

// Namespace describes a volume.
type Namespace struct {
	Size, SectorSize int64
	IsReadOnly       bool
}

// Namespace returns the volume's current description.
func (c *Controller) Namespace(ctx context.Context) (Namespace, error) {
	b := make([]byte, wire.IdentifySize)
	_, err := c.Admin(ctx, NewCommand(wire.OpIdentify, 1, wire.IdentifyNamespace), b)
	return Namespace{Size: int64(binary.LittleEndian.Uint64(b)) << b[130], SectorSize: 1 << b[130], IsReadOnly: b[99]&1 != 0}, err
}

func (c *Controller) readLog(ctx context.Context, page uint32, offset, length int) ([]byte, error) {
	b := make([]byte, length)
	_, err := c.Admin(ctx, NewCommand(wire.OpGetLogPage, 0, page|uint32(length/4-1)<<16, 0, uint32(offset)), b)
	return b, err
}

// IsAccessible reports whether the path executes I/O now.
func (c *Controller) IsAccessible(ctx context.Context) (bool, error) {
	b, err := c.readLog(ctx, wire.LogANA, 0, 52)
	return b[32] == wire.ANAOptimized, err
}

// Path is an entry of the discovery log.
type Path struct{ Subsystem, Portal string }

// Discover reads the log of a discovery controller.
func (c *Controller) Discover(ctx context.Context) (paths []Path, _ error) {
	const recordSize = 1024
	header, err := c.readLog(ctx, wire.LogDiscovery, 0, recordSize)
	for count := binary.LittleEndian.Uint64(header[8:]); err == nil && uint64(len(paths)) < count; {
		var b []byte
		b, err = c.readLog(ctx, wire.LogDiscovery, (len(paths)+1)*recordSize, recordSize)
		paths = append(paths, Path{wire.Text(b[256:512]), net.JoinHostPort(wire.Text(b[512:768]), wire.Text(b[32:64]))})
	}
	return paths, err
}

var errUnaligned = errors.New("the range is empty, too long or not aligned to sectors")

func (c *Controller) runOnRange(ctx context.Context, opcode byte, flags uint32, offset, length int64, data []byte) error {
	first, count := offset/c.sectorSize, length/c.sectorSize
	if offset%c.sectorSize != 0 || length%c.sectorSize != 0 || count < 1 || count > 1<<16 {
		return errUnaligned
	}
	return c.IO(ctx, NewCommand(opcode, 1, uint32(first), uint32(first>>32), flags|uint32(count-1)), data)
}

// Read fills p.
func (c *Controller) Read(ctx context.Context, p []byte, offset int64) error {
	return c.runOnRange(ctx, wire.OpRead, 0, offset, int64(len(p)), p)
}

// Write writes p. If isDurable is set, it needs no flush.
func (c *Controller) Write(ctx context.Context, p []byte, offset int64, isDurable bool) error {
	var flags uint32
	if isDurable {
		flags = wire.FlagFUA
	}
	return c.runOnRange(ctx, wire.OpWrite, flags, offset, int64(len(p)), p)
}

// Zero makes a range of up to 65,536 sectors read as zeros.
func (c *Controller) Zero(ctx context.Context, offset, length int64) error {
	return c.runOnRange(ctx, wire.OpWriteZeroes, 0, offset, length, nil)
}

// Trim deallocates a range of whole sectors.
func (c *Controller) Trim(ctx context.Context, offset, length int64) error {
	b := binary.LittleEndian.AppendUint32(make([]byte, 4), uint32(length/c.sectorSize))
	return c.IO(ctx, NewCommand(wire.OpDataset, 1, 0, wire.FlagDeallocate), binary.LittleEndian.AppendUint64(b, uint64(offset/c.sectorSize)))
}

// Flush makes the completed writes durable.
func (c *Controller) Flush(ctx context.Context) error {
	return c.IO(ctx, NewCommand(wire.OpFlush, 1), nil)
}
