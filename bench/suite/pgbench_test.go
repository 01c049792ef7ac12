package suite

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/chaos/local"
)

const (
	pgbenchClients = 8
	// postgresUser is the ID of nobody. PostgreSQL does not run as root.
	postgresUser = 65534
)

func (c contest) benchPostgres(b *testing.B) {
	programs, err := filepath.Glob("/usr/lib/postgresql/*/bin/initdb")
	mustSucceed(b, err)
	if len(programs) == 0 || os.Getuid() != 0 {
		b.Skip("needs root and the package postgresql")
	}
	c.rounds, c.seconds = roundsFromEnv(b, "CAIRN_BENCH_PGBENCH_ROUNDS", 1), sizeFromEnv(b, "CAIRN_BENCH_PGBENCH_SECONDS", 1, 180)
	scale := sizeFromEnv(b, "CAIRN_BENCH_PGBENCH_SCALE", 1, 10)
	databases := map[*contestant]database{}
	for _, one := range c.contestants {
		databases[one] = createDatabase(b, filepath.Dir(programs[0]), one.createVolume(b, "postgres", 4096+32*scale), scale)
	}
	c.compare(b, blockJob{
		title: "pgbench on ext4, with a snapshot each minute", goal: goalAtLeast(2.5), note: fmt.Sprintf("; scale %d, %d clients", scale, pgbenchClients),
		prepare: func(one *contestant) blockVolume { return databases[one].volume },
		run: func(one *contestant, volume blockVolume) blockSample {
			return databases[one].runPgbench(c.seconds, func() { one.takeSnapshot(b, volume.name) })
		},
	})
}

// database is a PostgreSQL cluster on a volume.
type database struct {
	b        *testing.B
	volume   blockVolume
	programs string // directory of PostgreSQL's programs
	dir      string // directory of the socket, the logs and the mount point
}

func createDatabase(b *testing.B, programs string, volume blockVolume, scale int) database {
	b.Helper()
	d := database{b: b, volume: volume, programs: programs, dir: b.TempDir()}
	mustSucceed(b, os.Chmod(filepath.Dir(d.dir), 0o711))
	mountPoint := filepath.Join(d.dir, "mount")
	mountVolume(b, volume, mountPoint)
	for _, dir := range []string{d.dir, mountPoint} {
		mustSucceed(b, os.Chown(dir, postgresUser, postgresUser))
	}
	d.run("initdb", "--no-sync", "--no-locale", "--auth=peer")
	defer d.start()()
	d.run("pgbench", "--initialize", "--quiet", fmt.Sprint("--scale=", scale))
	return d
}

// mountVolume mounts a new ext4 on a volume. Each system gets the same path, which needs no kernel
// module: a loop device with direct I/O, nbdfuse, and qemu-nbd with the system's driver.
func mountVolume(b *testing.B, volume blockVolume, dir string) {
	b.Helper()
	fuse, pidFile := dir+".fuse", dir+".pid"
	mustSucceed(b, os.Mkdir(dir, 0o700))
	mustSucceed(b, os.Mkdir(fuse, 0o700))
	// The process must outlive the benchmark's context, until the file system is unmounted.
	cmd := exec.CommandContext(context.WithoutCancel(b.Context()), "nbdfuse",
		append([]string{"--pidfile", pidFile, fuse, "--socket-activation", "qemu-nbd", "--cache=none", "--discard=unmap"}, volume.qemu...)...)
	exited := startProcess(b, cmd)
	awaitProcess(b, "nbdfuse", exited, func() error { _, err := os.Stat(pidFile); return err })
	b.Cleanup(func() {
		mustSucceed(b, syscall.Unmount(fuse, syscall.MNT_DETACH))
		defer time.AfterFunc(time.Minute, func() { _ = cmd.Process.Kill() }).Stop() // The next line reports the kill.
		mustSucceed(b, <-exited)
	})
	formatAndMount(b, fileSystem{name: "ext4", mkfsOptions: []string{"-E", "nodiscard,lazy_itable_init=0,lazy_journal_init=0", "-N", "8192"}}, filepath.Join(fuse, "nbd"), dir)
}

// startProcess starts a command, and returns a channel for the result of its Wait.
func startProcess(b *testing.B, cmd *exec.Cmd) <-chan error {
	b.Helper()
	var output strings.Builder
	cmd.Stdout, cmd.Stderr, cmd.WaitDelay = &output, &output, 10*time.Second
	mustSucceed(b, cmd.Start())
	exited := make(chan error, 1)
	go func() {
		defer close(exited)
		if err := cmd.Wait(); err != nil {
			exited <- fmt.Errorf("%s: %w\n%s", cmd.Path, err, &output)
		}
	}()
	return exited
}

func awaitProcess(b *testing.B, name string, exited <-chan error, checkReady func() error) {
	b.Helper()
	mustSucceed(b, local.Await(b.Context(), name, func(context.Context) (bool, error) {
		if len(exited) > 0 {
			return false, local.Fatal(<-exited)
		}
		return true, checkReady()
	}))
}

func (d database) command(name string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(d.b.Context(), filepath.Join(d.programs, name), args...)
	cmd.Dir, cmd.Env = d.dir, []string{"PGHOST=" + d.dir, "PGDATABASE=postgres", "PGDATA=" + filepath.Join(d.dir, "mount", "data")}
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: postgresUser, Gid: postgresUser}, Pdeathsig: syscall.SIGKILL}
	return cmd
}

func (d database) run(name string, args ...string) {
	d.b.Helper()
	mustSucceed(d.b, <-startProcess(d.b, d.command(name, args...)))
}

// start starts the server. It runs only during its own turn, so that its checkpoints and vacuums do
// not slow another system down.
func (d database) start() (stop func()) {
	cmd := d.command("postgres", "-k", d.dir, "-c", "listen_addresses=")
	exited := startProcess(d.b, cmd)
	awaitProcess(d.b, "postgres", exited, func() error { return d.command("pg_isready").Run() })
	return func() {
		mustSucceed(d.b, cmd.Process.Signal(syscall.SIGINT))
		mustSucceed(d.b, <-exited)
	}
}

// runPgbench takes a snapshot before each minute of transactions.
func (d database) runPgbench(seconds int, takeSnapshot func()) blockSample {
	defer d.start()()
	takeSnapshot()
	cmd := d.command("pgbench", "--no-vacuum", "--protocol=prepared", "--log", fmt.Sprint("--client=", pgbenchClients), fmt.Sprint("--time=", seconds))
	start, exited := time.Now(), startProcess(d.b, cmd)
	for at := time.Minute; at.Seconds() < float64(seconds); at += time.Minute {
		local.Pause(d.b.Context(), at-time.Since(start))
		takeSnapshot()
	}
	mustSucceed(d.b, <-exited)
	elapsed := time.Since(start)
	log, err := os.ReadFile(filepath.Join(d.dir, fmt.Sprint("pgbench_log.", cmd.Process.Pid)))
	mustSucceed(d.b, err)
	var latencies []time.Duration
	for line := range strings.Lines(string(log)) {
		var client, transaction, microseconds int
		_, err := fmt.Sscan(line, &client, &transaction, &microseconds)
		mustSucceed(d.b, err)
		latencies = append(latencies, time.Duration(microseconds)*time.Microsecond)
	}
	if len(latencies) == 0 {
		d.b.Fatal("pgbench: no transaction has completed")
	}
	slices.Sort(latencies)
	return blockSample{sample: sample{p99: latencies[len(latencies)*99/100], perSecond: float64(len(latencies)) / elapsed.Seconds()}}
}
