package nvme

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"slices"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/nvme/initiator"
	"github.com/cairn-storage/cairn/internal/nvme/wire"
)

func TestAdmission(t *testing.T) {
	withoutKeys := func(network string, isPlain bool) func(*fixture, *initiator.Config) {
		return func(f *fixture, c *initiator.Config) {
			c.Keys, f.spec.Rules[0].Network = cairn.DHCHAP{}, network
			f.publish()
			f.change(func(s *state) { s.isPlain = isPlain })
		}
	}
	lagging := func(catchUpErr error) func(*fixture, *initiator.Config) {
		return func(f *fixture, _ *initiator.Config) {
			f.must(f.target.Unexport(f.Context(), f.spec.ID))
			f.change(func(s *state) { s.pending, s.Subsystem, s.catchUpErr = new(s.Subsystem), Subsystem{}, catchUpErr })
		}
	}
	const rejectedForGood = wire.InvalidHost | wire.DoNotRetry
	for name, c := range map[string]struct {
		change func(*fixture, *initiator.Config)
		want   error
	}{
		"mutual":               {func(*fixture, *initiator.Config) {}, nil},
		"only the host":        {func(_ *fixture, c *initiator.Config) { c.Keys.ControllerKey = nil }, nil},
		"another host's key":   {func(_ *fixture, c *initiator.Config) { c.Keys.HostKey = cairn.AttachmentDHCHAP(reader).HostKey }, cairn.ErrDenied},
		"the controller's key": {func(_ *fixture, c *initiator.Config) { c.Keys.HostKey = c.Keys.ControllerKey }, cairn.ErrDenied},
		"wrong controller":     {func(_ *fixture, c *initiator.Config) { c.Keys.ControllerKey = c.Keys.HostKey }, cairn.ErrDenied},
		"unknown host":         {func(_ *fixture, c *initiator.Config) { c.Host = "nqn.2027-01.test:other" }, rejectedForGood},
		"unknown volume":       {func(_ *fixture, c *initiator.Config) { c.Subsystem = cairn.SubsystemNQN("other", writer) }, rejectedForGood},
		"earlier attachment": {func(f *fixture, c *initiator.Config) {
			f.spec.Rules[0].ID = "next"
			withoutKeys("10.0.0.0/24", true)(f, c)
		}, rejectedForGood},
		"by address":           {withoutKeys("10.0.0.0/24", true), nil},
		"from another address": {withoutKeys("10.0.0.51/32", true), cairn.ErrDenied},
		"address not allowed":  {withoutKeys("10.0.0.0/24", false), cairn.ErrDenied},
		"no address":           {withoutKeys("", true), cairn.ErrDenied},
		"node lags":            {lagging(nil), nil},
		"node is partitioned":  {lagging(cairn.ErrUnavailable), wire.ControllerBusy},
		"served without quorum": {func(f *fixture, _ *initiator.Config) {
			f.change(func(s *state) { s.catchUpErr = cairn.ErrUnavailable })
		}, nil},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			config := f.configFor(writer)
			c.change(f, &config)
			if _, err := f.connectWith(config); !errors.Is(err, c.want) {
				t.Errorf("Connect() = %v, want %v", err, c.want)
			}
		})
	}
}

func TestWrongKeyLeavesHostConnected(t *testing.T) {
	f := newFixture(t)
	host, config := f.connect(writer), f.configFor(writer)
	config.Keys = cairn.AttachmentDHCHAP("guess")
	if _, err := f.connectWith(config); err == nil {
		t.Error("the wrong key is accepted")
	}
	f.must(f.write(host, "data"))
}

func icReq(digests wire.Digests) []byte {
	return digests.AppendPDU(nil, wire.ICReq, 0, append([]byte{3: byte(digests)}, make([]byte, wire.ICSize-4)...), nil)
}

func capsule(digests wire.Digests, cmd wire.Command, data []byte) []byte {
	cmd.SetData(wire.InCapsule, len(data))
	return digests.AppendPDU(nil, wire.CapsuleCmd, 0, cmd[:], data)
}

func connectCapsule(digests wire.Digests, queue uint32, controller uint16) []byte {
	data := wire.ConnectData{Controller: controller, Subsystem: cairn.SubsystemNQN(testVolume, writer), Host: writer}
	return capsule(digests, initiator.NewCommand(wire.OpFabrics, wire.FabricsConnect, queue<<16, 31), data.Encode())
}

// exchange sends bytes on a new connection, and returns the last PDU before the target has closed it.
func (f *fixture) exchange(input []byte, digests wire.Digests) (last wire.PDUType, status uint16) {
	conn, _ := f.dialFrom("10.0.0.50")(f.Context())
	defer conn.Close()
	go func() { _, _ = conn.Write(input) }()
	for in := (wire.Reader{From: conn, Digests: digests}); ; {
		h, err := in.ReadHeader()
		if err != nil || in.ReadData(make([]byte, h.DataLength)) != nil {
			return last, status
		}
		if last, status = h.Type, uint16(h.Specific[0]); last == wire.CapsuleResp {
			status = uint16(wire.ParseCompletion(h.Specific).Status &^ wire.DoNotRetry)
		}
	}
}

func TestUnauthenticatedConnectionIsClosed(t *testing.T) {
	const both = wire.HeaderDigest | wire.DataDigest
	write := initiator.NewCommand(wire.OpWrite, 1)
	flipped := func(b []byte, fromEnd int) []byte { b[len(b)-fromEnd] ^= 1; return b }
	for name, c := range map[string]struct {
		input  func(controller uint16) []byte // follows the ICReq
		last   wire.PDUType
		status uint16
	}{
		"silence":              {func(uint16) []byte { return nil }, wire.ICResp, 0},
		"write before Connect": {func(uint16) []byte { return capsule(both, write, sector("x")) }, wire.CapsuleResp, uint16(wire.AuthRequired)},
		"queue of a live host": {func(id uint16) []byte {
			return append(connectCapsule(both, 2, id), capsule(both, write, sector("x"))...)
		}, wire.CapsuleResp, uint16(wire.AuthRequired)},
		"large command":       {func(uint16) []byte { return capsule(both, write, make([]byte, maxAdminData+1)) }, wire.C2HTermReq, uint16(wire.LimitExceeded)},
		"wrong header digest": {func(uint16) []byte { return flipped(capsule(both, write, nil), 10) }, wire.C2HTermReq, uint16(wire.DigestError)},
		"wrong data digest":   {func(uint16) []byte { return flipped(connectCapsule(both, 0, wire.DynamicController), 10) }, wire.C2HTermReq, uint16(wire.DigestError)},
		"second ICReq":        {func(uint16) []byte { return icReq(both) }, wire.C2HTermReq, uint16(wire.SequenceError)},
		"unrequested data":    {func(uint16) []byte { return both.AppendPDU(nil, wire.H2CData, 0, make([]byte, 16), sector("x")) }, wire.C2HTermReq, uint16(wire.SequenceError)},
		"reply without challenge": {func(uint16) []byte {
			send := capsule(both, initiator.NewCommand(wire.OpFabrics, wire.FabricsAuthSend, wire.AuthProtocol), replyToEmptyChallenge())
			return slices.Concat(connectCapsule(both, 0, wire.DynamicController), send, capsule(both, initiator.NewCommand(wire.OpKeepAlive, 0), nil))
		}, wire.CapsuleResp, uint16(wire.AuthRequired)},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(f *fixture) {
				host, start := f.connect(writer), time.Now()
				last, status := f.exchange(append(icReq(both), c.input(host.ID)...), both)
				if last != c.last || status != c.status || time.Since(start) > handshakeTimeout {
					f.Errorf("closed after %v and a PDU of type %d with status %#x, want %d with %#x", time.Since(start), last, status, c.last, c.status)
				}
				f.checkOnDisk("")
				f.must(f.write(host, "data"))
			})
		})
	}
}

func replyToEmptyChallenge() []byte {
	reply := wire.NewAuthMessage(wire.AuthReply, 0, wire.AuthHeaderSize)
	reply[6] = wire.HashSize
	return append(reply, wire.Challenge{Host: writer, Subsystem: cairn.SubsystemNQN(testVolume, writer)}.HostResponse(cairn.AttachmentDHCHAP(writer).HostKey)...)
}

// FuzzQueue sends any bytes to a queue in each phase. The target must neither panic, hang, leak nor
// let them change the volume, which the host may only read.
func FuzzQueue(f *testing.F) {
	command := initiator.NewCommand
	negotiate := wire.NewAuthMessage(wire.AuthNegotiate, 0, 72)
	copy(negotiate[7:], []byte{1, wire.DHCHAP, 0, 1, 1, wire.SHA256})
	solicited := command(wire.OpWrite, 1)
	solicited.SetData(wire.ByTransport, 512)
	transfer := wire.Transfer{Length: 512}.Encode()
	for phase, seeds := range [][][]byte{
		{icReq(0), connectCapsule(0, 0, wire.DynamicController), capsule(0, command(wire.OpFabrics, wire.FabricsAuthSend, wire.AuthProtocol), negotiate),
			capsule(0, command(wire.OpFabrics, wire.FabricsAuthSend, wire.AuthProtocol), replyToEmptyChallenge())},
		{capsule(0, command(wire.OpIdentify, 1), nil), capsule(0, command(wire.OpGetLogPage, 1, wire.LogANA), nil), capsule(0, command(wire.OpAsyncEvent, 0), nil)},
		{capsule(0, command(wire.OpDataset, 1, 0, wire.FlagDeallocate), make([]byte, 16)), wire.Digests(0).AppendPDU(nil, wire.CapsuleCmd, 0, solicited[:], nil),
			wire.Digests(0).AppendPDU(nil, wire.H2CData, 0, transfer[:], sector("x"))},
		{capsule(0, command(wire.OpGetLogPage, 0, wire.LogDiscovery), nil), capsule(0, command(wire.OpIdentify, 0, wire.IdentifyController), nil)},
	} {
		f.Add(byte(phase), bytes.Join(seeds, nil))
	}
	f.Fuzz(func(t *testing.T, phase byte, input []byte) {
		inBubble(t, func(f *fixture) {
			f.spec.Rules[0].Level = cairn.AccessRO
			f.publish()
			var conns []net.Conn // a new one, the admin queue, the I/O queue, and that of discovery
			config := f.configFor(writer)
			dial := config.Dial
			config.Dial = func(ctx context.Context) (net.Conn, error) {
				conn, err := dial(ctx)
				conns = append(conns, conn)
				return conn, err
			}
			fresh, _ := config.Dial(t.Context())
			defer fresh.Close()
			go func() { _, _ = io.Copy(io.Discard, fresh) }()
			_, err := f.connectWith(config)
			f.must(err)
			config.Subsystem, config.Keys = wire.DiscoveryNQN, cairn.DHCHAP{}
			_, err = f.connectWith(config)
			f.must(err)
			_, _ = conns[int(phase)%len(conns)].Write(input) // The target may close the connection.
			<-time.After(time.Second)
			f.checkOnDisk("")
		})
	})
}
