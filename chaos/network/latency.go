package network

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"
)

// This process adds latency itself: the kernel routes packets to a TUN device, and the process
// writes them back after a delay. Packets in flight when a latency fault ends are still delayed.

const (
	device       = "late"
	deviceTable  = "7" // routing table for delayed packets
	returnedRule = "1000"
	// priority of the routing rule that delays packets; it follows returnedRule, so each packet is
	// delayed only once
	delayedRule = "1001"
	maxPacket   = 64 << 10
	headerBytes = 20 // size of an IPv4 header without options
)

// openTUN creates the TUN device that delays packets.
func openTUN() (*os.File, error) {
	fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("/dev/net/tun: %w", err)
	}
	request, err := unix.NewIfreq(device)
	if err == nil {
		request.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI)
		err = unix.IoctlIfreq(fd, unix.TUNSETIFF, request)
	}
	if err != nil {
		_ = unix.Close(fd)
		return nil, fmt.Errorf("/dev/net/tun: %w", err)
	}
	return os.NewFile(uintptr(fd), device), nil
}

// startDelayLoop routes packets that return from the TUN device to their destination, and starts
// delayPackets.
func (n *Network) startDelayLoop(ctx context.Context, file *os.File) error {
	err := n.RunCommands(ctx, [][]string{
		{"ip", "link", "set", device, "up"},
		{"ip", "route", "add", "default", "dev", device, "table", deviceTable},
		{"ip", "rule", "add", "priority", returnedRule, "iif", device, "lookup", "main"},
	})
	// Disable reverse path filtering, because no route leads back to the packets' source through
	// the TUN device.
	for _, name := range []string{"all", device} {
		if err == nil {
			err = os.WriteFile("/proc/sys/net/ipv4/conf/"+name+"/rp_filter", []byte("0"), 0o600)
		}
	}
	if err != nil {
		_ = file.Close()
		return fmt.Errorf("network: device %s: %w", device, err)
	}
	go n.delayPackets(file)
	return nil
}

// delayPackets writes each packet back to the device after its link's delay. It returns when the
// device is closed.
func (n *Network) delayPackets(file *os.File) {
	buffer := make([]byte, maxPacket)
	for {
		size, err := file.Read(buffer)
		if err != nil {
			return
		}
		if size < headerBytes || buffer[0]>>4 != 4 {
			continue
		}
		packet := slices.Clone(buffer[:size])
		link := [2]netip.Addr{netip.AddrFrom4([4]byte(packet[12:16])), netip.AddrFrom4([4]byte(packet[16:20]))}
		n.mu.Lock()
		delay := n.delays[link]
		n.mu.Unlock()
		// A failed write is just packet loss, which servers must tolerate.
		time.AfterFunc(delay, func() { _, _ = file.Write(packet) })
	}
}

// Delay sets the latency of packets from one server to another. Zero removes it.
func (n *Network) Delay(ctx context.Context, from, to string, delay time.Duration) error {
	source, err := netip.ParseAddr(from)
	if err != nil {
		return fmt.Errorf("network: %w", err)
	}
	destination, err := netip.ParseAddr(to)
	if err != nil {
		return fmt.Errorf("network: %w", err)
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	link := [2]netip.Addr{source, destination}
	before := n.delays[link]
	n.delays[link] = delay
	switch {
	case (before > 0) == (delay > 0):
		return nil
	case delay > 0:
		return n.runCommand(ctx, "ip", "rule", "add", "priority", delayedRule, "from", from, "to", to, "lookup", deviceTable)
	default:
		return n.runCommand(ctx, "ip", "rule", "del", "priority", delayedRule, "from", from, "to", to, "lookup", deviceTable)
	}
}
