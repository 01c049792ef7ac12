package suite

import (
	"errors"
	"fmt"
	"io"
	"net"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

const (
	oneWayDelay = time.Millisecond
	// linkRate is what each connection between two nodes carries in a second, in each direction.
	linkRate = 50 * mib

	nodePort, relayPort = "7450", "17450"
	relayMark           = 1
)

// benchSlowNetwork measures a volume whose nodes are connected through a relay. netem would need a
// kernel module. The caller must have a private network.
func (r *report) benchSlowNetwork(b *testing.B, executable string) {
	runProgram(b, "ip", "link", "set", "lo", "up")
	runProgram(b, "nft", fmt.Sprintf("table ip bench { chain relay { type nat hook output priority -100; tcp dport %s meta mark != %d dnat to :%s; }; }",
		nodePort, relayMark, relayPort))
	serve(b, ":"+relayPort, relayToNode)
	serve(b, "127.0.0.1:"+nodePort, func(conn *net.TCPConn) { _, _ = io.Copy(conn, conn) }) // The client sees any error.
	roundTrip := measureRoundTrip(b, "127.0.0.1:"+nodePort)
	fs := xfsDisk()
	one := &contestant{blockSystem: startCairnSystem(b, fs, executable, ""), volumes: map[string]blockVolume{}}
	volume := one.fullVolume(b, "full", 128)
	rounds, seconds := roundsFromEnv(b, "CAIRN_BENCH_ROUNDS", 3), sizeFromEnv(b, "CAIRN_BENCH_SECONDS", 1, 10)
	for _, job := range []struct {
		title, options, limit string
		perSecond             float64
	}{
		{"4 KiB write with flush, depth 1", "--rw=randwrite --bs=4k --fsync=1", "two round trips", 0.5 / roundTrip.Seconds()},
		{"4 KiB read from the page cache, depth 1", "--rw=randread --bs=4k", "one round trip", 1 / roundTrip.Seconds()},
		{"1 MiB write, depth 4", "--rw=write --bs=1m --iodepth=4 --end_fsync=1", "the link", linkRate / mib},
	} {
		result := row{title: "synchronous volume on a slow network, " + job.title + ": rate against " + job.limit, unit: "×"}
		var samples []blockSample
		for i := range rounds {
			samples = append(samples, runFio(b, volume.fio, fmt.Sprint(job.options, " --time_based --norandommap --runtime=", seconds)))
			result.figures = append(result.figures, samples[i].perSecond/job.perSecond)
		}
		result.detail = fmt.Sprintf("%s; a round trip takes %.3g ms, and a link carries %d MiB/s; %d × %d s; %s",
			formatBlockSamples(samples), toMilliseconds(roundTrip), linkRate/mib, rounds, seconds, fs.description)
		if one.awaitReplicas(b, volume.name) {
			b.Fatalf("%s: a replica was ejected", job.title)
		}
		r.addRow(result)
	}
}

// serve handles each connection to an address until the benchmark ends.
func serve(b *testing.B, address string, handle func(*net.TCPConn)) {
	listener, err := new(net.ListenConfig).Listen(b.Context(), "tcp4", address)
	mustSucceed(b, err)
	b.Cleanup(func() { mustSucceed(b, listener.Close()) })
	go func() {
		for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
			go func() {
				defer conn.Close()
				handle(conn.(*net.TCPConn))
			}()
		}
	}()
}

func measureRoundTrip(b *testing.B, address string) time.Duration {
	conn, err := new(net.Dialer).DialContext(b.Context(), "tcp", address)
	mustSucceed(b, err)
	defer conn.Close()
	message := make([]byte, 1)
	return time.Duration(median(measureRounds(func() float64 {
		const echoes = 100
		start := time.Now()
		for range echoes {
			_, writeErr := conn.Write(message)
			_, readErr := conn.Read(message)
			mustSucceed(b, errors.Join(writeErr, readErr))
		}
		return float64(time.Since(start) / echoes)
	})))
}

func relayToNode(client *net.TCPConn) {
	dialer := net.Dialer{Control: func(_, _ string, raw syscall.RawConn) (err error) {
		controlErr := raw.Control(func(fd uintptr) { err = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_MARK, relayMark) })
		return errors.Join(controlErr, err)
	}}
	node, err := dialer.Dial("tcp", net.JoinHostPort(client.LocalAddr().(*net.TCPAddr).IP.String(), nodePort))
	if err != nil {
		return // The client sees its connection close.
	}
	go copySlowly(client, node)
	copySlowly(node, client)
}

// copySlowly applies oneWayDelay and linkRate. It closes both connections when one fails.
func copySlowly(to, from net.Conn) {
	type packet struct {
		data    []byte
		arrival time.Time
	}
	inFlight := make(chan packet, 16)
	go func() {
		defer close(inFlight)
		buf := make([]byte, 64<<10)
		var busyUntil time.Time
		for n, err := from.Read(buf); err == nil; n, err = from.Read(buf) {
			busyUntil = time.Now().Add(max(0, time.Until(busyUntil)) + time.Duration(n)*time.Second/linkRate)
			inFlight <- packet{append([]byte(nil), buf[:n]...), busyUntil.Add(oneWayDelay)}
		}
	}()
	for p := range inFlight {
		// Go's timers round up to milliseconds.
		for time.Until(p.arrival) > 0 {
			_ = unix.Nanosleep(new(unix.NsecToTimespec(int64(time.Until(p.arrival)))), nil) // The loop repeats it.
		}
		if _, err := to.Write(p.data); err != nil {
			_ = from.Close() // That ends the reader.
		}
	}
	_, _ = to.Close(), from.Close() // Both peers notice.
}
