// Package network connects servers on one machine through network namespaces. Each server has its
// own namespace and address. This process routes between them and can drop or delay their packets.
// It can always reach every server itself, like a client on the same side of a partition as its
// server.
//
// The package modifies the current network and mount namespaces, so the caller must run in private
// ones. The kernel cleans up when the last process in them exits. The package uses iproute2 and
// nft, and does not depend on the servers.
package network

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers/tool"
)

// Addresses in the server network. The n-th server has the address Base+n, and Gate is this
// process's address.
const (
	Base = "10.77.0.0"
	Gate = "10.77.0.254"
)

// Network controls the links between servers. It is safe for concurrent use.
type Network struct {
	NoLatency        error // why latency cannot be injected; nil if it can
	tools            tool.Runner
	servers          int
	hasClientNetwork bool

	mu     sync.Mutex
	cuts   map[*[]Wire]string              // the nftables match that selects the dropped packets
	losses map[Wire]int                    // packet loss in percent
	delays map[[2]netip.Addr]time.Duration // latency by source and destination address
}

// Prepare sets up the current namespaces for a server network. It mounts a private /run for
// namespace names and enables loopback.
func Prepare(ctx context.Context) (*Network, error) {
	n := &Network{tools: tool.NewMachine(), cuts: map[*[]Wire]string{}, losses: map[Wire]int{}, delays: map[[2]netip.Addr]time.Duration{}}
	// The ip tool stores the names of network namespaces under /run.
	if err := syscall.Mount("tmpfs", "/run", "tmpfs", 0, ""); err != nil {
		return nil, fmt.Errorf("network: private /run: %w", err)
	}
	return n, n.runCommand(ctx, "ip", "link", "set", "lo", "up")
}

// New prepares a network with the given number of servers, named n1, n2 and so on. Each server has
// a direct link only to this process.
func New(ctx context.Context, servers int) (*Network, error) {
	n, err := Prepare(ctx)
	if err != nil {
		return nil, err
	}
	n.servers = servers
	for i := 1; i <= servers; i++ {
		if err := n.connectServer(ctx, i); err != nil {
			return nil, err
		}
	}
	var tun *os.File
	if tun, n.NoLatency = openTUN(); n.NoLatency == nil { // A container may support namespaces but not TUN.
		if err := n.startDelayLoop(ctx, tun); err != nil {
			return nil, err
		}
	}
	if err := os.WriteFile("/proc/sys/net/ipv4/ip_forward", []byte("1"), 0o600); err != nil {
		return nil, fmt.Errorf("network: cannot forward: %w", err)
	}
	return n, nil
}

// Address returns the address of the i-th server, counting from 1.
func Address(i int) string { return fmt.Sprintf("10.77.0.%d", i) }

func (n *Network) connectServer(ctx context.Context, i int) error {
	name, here := fmt.Sprintf("n%d", i), fmt.Sprintf("to-n%d", i)
	return n.RunCommands(ctx, [][]string{
		{"ip", "netns", "add", name},
		{"ip", "link", "add", here, "type", "veth", "peer", "name", "out", "netns", name},
		{"ip", "addr", "add", Gate + "/32", "dev", here},
		{"ip", "link", "set", here, "up"},
		{"ip", "route", "add", Address(i), "dev", here},
		{"ip", "-n", name, "link", "set", "lo", "up"},
		{"ip", "-n", name, "addr", "add", Address(i) + "/32", "dev", "out"},
		{"ip", "-n", name, "link", "set", "out", "up"},
		{"ip", "-n", name, "route", "add", Gate, "dev", "out"},
		{"ip", "-n", name, "route", "add", "default", "via", Gate},
	})
}

// Sources adds count local addresses that clients can connect from, and returns them.
func (n *Network) Sources(ctx context.Context, count int) ([]string, error) {
	var all []string
	for i := 1; i <= count; i++ {
		address := netip.AddrFrom4([4]byte{10, 77, 1, byte(i)}).String()
		if err := n.runCommand(ctx, "ip", "addr", "add", address+"/32", "dev", "lo"); err != nil {
			return nil, err
		}
		all = append(all, address)
	}
	return all, nil
}

// Listen opens a TCP port in a server's namespace, as another program on its machine would.
func (*Network) Listen(server, address string) (listener net.Listener, err error) {
	namespace, err := os.Open(filepath.Join("/run/netns", server))
	if err != nil {
		return nil, fmt.Errorf("network: %w", err)
	}
	defer namespace.Close()
	// The thread must return instead of exiting, which would kill the processes that it has started.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	own, err := os.Open("/proc/thread-self/ns/net")
	if err != nil {
		return nil, fmt.Errorf("network: %w", err)
	}
	defer own.Close()
	if err := unix.Setns(int(namespace.Fd()), unix.CLONE_NEWNET); err != nil {
		return nil, fmt.Errorf("network of %s: %w", server, err)
	}
	listener, err = net.Listen("tcp", address)
	return listener, errors.Join(err, unix.Setns(int(own.Fd()), unix.CLONE_NEWNET))
}

// Wrap writes a wrapper script for the cairn executable to dir/name and returns its path. The
// script runs `cairn server` in the network namespace of the server being started. It runs other
// commands in the current namespace.
func Wrap(executable, dir, name string) (string, error) {
	// Use the absolute path of the ip tool, because the server's PATH may contain a fault-injecting
	// wrapper for it.
	ip, err := tool.Find("ip")
	if err != nil {
		return "", fmt.Errorf("network: %w", err)
	}
	program := filepath.Join(dir, name)
	script := "#!/bin/sh\n[ \"$1\" = server ] || exec " + shellQuote(executable) + " \"$@\"\n" +
		"exec " + shellQuote(ip) + " netns exec \"$(basename \"$(dirname \"$3\")\")\" " + shellQuote(executable) + " \"$@\"\n"
	if err := os.WriteFile(program, []byte(script), 0o700); err != nil {
		return "", fmt.Errorf("network: %w", err)
	}
	return program, nil
}

func shellQuote(path string) string { return "'" + strings.ReplaceAll(path, "'", `'\''`) + "'" }

// Wire is a one-way link between two servers, identified by their addresses.
type Wire struct{ From, To string }

// WiresOf returns the links from server to the others if outgoing is set, and the reverse links if
// incoming is set.
func WiresOf(server string, others []string, outgoing, incoming bool) []Wire {
	var wires []Wire
	for _, other := range others {
		if outgoing {
			wires = append(wires, Wire{server, other})
		}
		if incoming {
			wires = append(wires, Wire{other, server})
		}
	}
	return wires
}

// Cut drops all packets on the given links until heal is called. Calling heal repeatedly is safe.
// The caller must call it even after an error, because a killed nft may still have installed the
// rules.
func (n *Network) Cut(ctx context.Context, wires []Wire) (heal func(context.Context) error, err error) {
	return n.Drop(ctx, wires, "")
}

// Drop is like Cut, but drops only the packets that an nftables expression matches.
func (n *Network) Drop(ctx context.Context, wires []Wire, match string) (heal func(context.Context) error, err error) {
	cut := &wires
	return func(ctx context.Context) error {
		return n.updateDropRules(ctx, func() { delete(n.cuts, cut) })
	}, n.updateDropRules(ctx, func() { n.cuts[cut] = match })
}

// Lose randomly drops the given percentage of packets from one server to another. Zero stops the
// loss.
func (n *Network) Lose(ctx context.Context, from, to string, percent int) error {
	return n.updateDropRules(ctx, func() {
		if n.losses[Wire{from, to}] = percent; percent == 0 {
			delete(n.losses, Wire{from, to})
		}
	})
}

// updateDropRules calls change under the lock and then replaces the kernel's nftables drop rules.
func (n *Network) updateDropRules(ctx context.Context, change func()) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	change()
	var rules strings.Builder
	rules.WriteString("table inet chaos\ndelete table inet chaos\ntable inet chaos {\n chain forward {\n  type filter hook forward priority 0;\n")
	for cut, match := range n.cuts {
		for _, wire := range *cut {
			fmt.Fprintf(&rules, "  ip saddr %s ip daddr %s %s drop\n", wire.From, wire.To, match)
		}
	}
	for wire, percent := range n.losses {
		fmt.Fprintf(&rules, "  ip saddr %s ip daddr %s numgen random mod 100 < %d drop\n", wire.From, wire.To, percent)
	}
	rules.WriteString(" }\n}\n")
	_, err := n.tools.Run(ctx, tool.Cmd{Name: "nft", Args: []string{"-f", "-"}, Stdin: []byte(rules.String())})
	return err
}

// RunCommands runs commands in order and stops at the first failure.
func (n *Network) RunCommands(ctx context.Context, commands [][]string) error {
	for _, command := range commands {
		if err := n.runCommand(ctx, command...); err != nil {
			return err
		}
	}
	return nil
}

func (n *Network) runCommand(ctx context.Context, command ...string) error {
	_, err := n.tools.Run(ctx, tool.Cmd{Name: command[0], Args: command[1:]})
	return err
}
