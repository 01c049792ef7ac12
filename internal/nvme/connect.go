package nvme

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/block/export"
	"github.com/cairn-storage/cairn/internal/nvme/wire"
	"github.com/cairn-storage/cairn/internal/socket"
)

// response is the outcome of a command that is not I/O.
type response struct {
	status wire.Status
	result uint64
	data   []byte // is cut or padded to the length that the host requests
	// isDeferred is true if the command stays outstanding.
	isDeferred bool
}

func rejection(status wire.Status) response { return response{status: status | wire.DoNotRetry} }

// executeControl runs a fabrics or admin command.
func (q *queue) executeControl(cmd *wire.Command, payload *export.Buffer) {
	defer q.releasePayload(payload)
	var data []byte
	if payload != nil {
		data = payload.Data()
	}
	r := q.dispatchControl(cmd, data)
	if r.isDeferred {
		return
	}
	var pdu []byte
	if _, length := cmd.Data(); r.data != nil && length > 0 {
		pdu = q.appendDataHeader(nil, cmd.ID(), length)
		pdu = append(append(pdu, r.data[:min(length, len(r.data))]...), make([]byte, max(0, length-len(r.data)))...)
		pdu = q.in.Digests.AppendDataDigest(pdu, length)
	}
	q.send(pdu, wire.Completion{ID: cmd.ID(), Status: r.status, Result: r.result})
}

func (q *queue) dispatchControl(cmd *wire.Command, data []byte) response {
	_, length := cmd.Data()
	isFabrics, kind := cmd.Opcode() == wire.OpFabrics, cmd.FabricsType()
	switch {
	case length > maxAdminData && (!q.isAdmitted || q.controller.isDiscovery()) || length > maxTransfer:
		return rejection(wire.InvalidField)
	case isFabrics && kind == wire.FabricsConnect && q.controller == nil:
		return q.connect(cmd, data)
	case isFabrics && kind == wire.FabricsAuthSend && q.auth != nil:
		return q.receiveAuthMessage(cmd, data)
	case isFabrics && kind == wire.FabricsAuthReceive && q.auth != nil:
		return q.sendAuthMessage(cmd)
	case !q.isAdmitted:
		return q.refuse(wire.AuthRequired|wire.DoNotRetry, errors.New("it sends commands before it has authenticated"))
	case q.id != 0:
		return rejection(wire.InvalidOpcode)
	case isFabrics:
		return q.controller.accessProperty(cmd)
	}
	return q.controller.executeAdmin(cmd)
}

// refuse ends the connection after the current command.
func (q *queue) refuse(status wire.Status, cause error) response {
	q.lastError = cause
	attributes := []any{"client", q.conn.RemoteAddr(), "err", cause}
	if q.controller == nil {
		q.target.logger().Debug("nvme: a connection was rejected", attributes...)
	} else {
		q.target.logger().Warn("nvme: an attached host was rejected", append(attributes, "volume", q.controller.volume, "host", q.controller.host)...)
	}
	return response{status: status}
}

// connect creates a controller, or adds an I/O queue to one.
func (q *queue) connect(cmd *wire.Command, data []byte) response {
	format, id, size := uint16(cmd.Dword(10)), uint16(cmd.Dword(10)>>16), cmd.Dword(11)&0xffff+1
	if len(data) != wire.ConnectSize || format != 0 || id > maxQueues || size < 2 || size > maxQueueSize {
		return q.refuse(wire.InvalidConnect|wire.DoNotRetry, errors.New("its Connect command is invalid"))
	}
	to := wire.ParseConnectData(data)
	volume, attachment := cairn.ParseSubsystemNQN(to.Subsystem)
	var status wire.Status
	if q.id, q.size = id, size; id == 0 {
		q.controller, status = q.newController(to, time.Duration(cmd.Dword(12))*time.Millisecond)
	} else if c := q.target.findController(volume, to.Host); c != nil && c.id == to.Controller && c.rule.ID == attachment {
		q.controller = c
	} else {
		status = wire.ControllerBusy // It may just have expired.
	}
	if status != wire.Success {
		return q.refuse(status, fmt.Errorf("host %.223q, subsystem %.223q: %w", to.Host, to.Subsystem, status))
	}
	c := q.controller
	if !c.isDiscovery() && !q.isTrusted() {
		q.auth = newAuthenticator(c)
		return response{result: wire.FlagNeedsAuth | uint64(c.id)}
	}
	if err := q.admit(); err != nil {
		return q.refuse(wire.ControllerBusy, err)
	}
	return response{result: uint64(c.id)}
}

// newController returns a controller that has not started, if the host is attached to the volume.
func (q *queue) newController(to wire.ConnectData, keepAlive time.Duration) (*controller, wire.Status) {
	t := q.target
	volume, attachment := cairn.ParseSubsystemNQN(to.Subsystem)
	switch {
	case to.Controller != wire.DynamicController || volume == "" && to.Subsystem != wire.DiscoveryNQN:
		return nil, wire.InvalidConnect | wire.DoNotRetry
	case volume == "":
		return newController(q, "", cairn.AccessRule{Initiator: to.Host}, keepAlive), wire.Success
	}
	isHost := func(rule *cairn.AccessRule) bool {
		return rule.ID == attachment && rule.Initiator == to.Host && !rule.State.Denied()
	}
	// With an outdated state, the node could reject a new host for good, or shrink its disk.
	if local := t.Find(string(volume), isHost).Volume; local == nil || local.CheckLeaseAndEpoch() != nil {
		if err := t.config.Cluster.CatchUp(q.ctx); err != nil {
			t.logger().Warn("nvme: a host must wait, because this node cannot confirm its state", "client", q.conn.RemoteAddr(), "err", err)
			return nil, wire.ControllerBusy
		}
	}
	rules := t.config.Cluster.Lookup(volume).Rules
	i := slices.IndexFunc(rules, func(rule cairn.AccessRule) bool { return isHost(&rule) })
	if i < 0 { // A volume that does not exist gets the same status.
		return nil, wire.InvalidHost | wire.DoNotRetry
	}
	return newController(q, volume, rules[i], keepAlive), wire.Success
}

// isTrusted reports whether the host's address replaces its key.
func (q *queue) isTrusted() bool {
	network, err := netip.ParsePrefix(q.controller.rule.Network)
	return err == nil && network.Contains(addressOf(q.conn.RemoteAddr())) && q.target.config.IsPlain()
}

// addressOf returns the zero value for anything but a TCP address.
func addressOf(end net.Addr) netip.Addr {
	if tcp, ok := end.(*net.TCPAddr); ok {
		return tcp.AddrPort().Addr().Unmap().WithZone("")
	}
	return netip.Addr{}
}

// admit lets a queue whose host is known run commands. It is idempotent.
func (q *queue) admit() error {
	c := q.controller
	if q.isAdmitted {
		return nil
	}
	// Any host may use discovery, so its connections can be evicted.
	if !c.isDiscovery() {
		if err := q.slot.Acquire(); err != nil {
			return err
		}
	}
	if q.id == 0 {
		ctx, cancel := context.WithTimeout(q.ctx, handshakeTimeout/2)
		defer cancel()
		if err := c.start(ctx); err != nil {
			return err
		}
	}
	if err := c.addQueue(q); err != nil {
		return err
	}
	if q.isAdmitted = true; q.id != 0 {
		socket.AllowBlocking(q.conn, nil)
	}
	return q.conn.SetDeadline(time.Time{})
}
