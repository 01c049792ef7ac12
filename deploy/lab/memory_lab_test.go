//go:build lab

package lab_test

import (
	"bytes"
	"context"
	"math/rand/v2"
	"net"
	"os"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/internal/testkit/nfsclient"
)

// TestLabMirroredShareUnderMemoryPressure writes to a share while the kernel must reclaim memory. The
// server and the relay then allocate while only they can write the share's dirty pages.
func TestLabMirroredShareUnderMemoryPressure(t *testing.T) {
	const fileMiB = 64
	s := newMirroredShare(t, 0)
	s.startOnDirPools("[nfs]\nserver = \"ganesha\"\ngrace = \"5s\"\n")
	s.create("nfs")
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	defer cancel()
	host, path, _ := strings.Cut(s.location, ":")
	client, err := nfsclient.Mount(ctx, nfsclient.Config{Address: net.JoinHostPort(host, "2049"), Path: path, Name: "writer"})
	mustSucceed(t, err)
	defer client.Close()
	file, err := client.Open(ctx, "file")
	mustSucceed(t, err)

	release := occupyMemory(t)
	defer release()
	before := readReclaimedMiB(t)
	s.logPhase("memory is short")
	block := func(index int64) []byte {
		data := make([]byte, 1<<20)
		_, _ = rand.NewChaCha8([32]byte{byte(index)}).Read(data) // It never fails.
		return data
	}
	for i := range int64(fileMiB) {
		mustSucceed(t, file.WriteUnstable(ctx, block(i), i<<20))
	}
	mustSucceed(t, file.Commit(ctx))
	reclaimed := readReclaimedMiB(t) - before
	release()
	s.logPhase("the kernel has reclaimed " + strconv.Itoa(reclaimed) + " MiB")
	if reclaimed < fileMiB {
		t.Error("memory was not short")
	}
	if killed := readKernelCounter(t, "/proc/vmstat", "oom_kill"); killed > 0 {
		t.Errorf("the kernel has killed %d processes", killed)
	}

	primary := s.awaitMirrors(s.share)
	mustSucceed(t, primary.Kill()) // The reads then come from a mirror, and from no cache of XFS.
	got := make([]byte, 1<<20)
	for i := range int64(fileMiB) {
		if _, err := file.ReadAt(ctx, got, i<<20); err != nil || !bytes.Equal(got, block(i)) {
			t.Fatalf("MiB %d of the file differs: %v", i, err)
		}
	}
}

// occupyMemory leaves about 128 MiB available until release is called. With a fixed allocation, the
// servers' heaps would take the rest, and the guest would only page its programs in and out.
func occupyMemory(t *testing.T) (release func()) {
	const chunkMiB, minMiB, maxMiB = 16, 96, 160
	runCommand(t, "sync")
	var chunks [][]byte
	free := func(n int) {
		for _, chunk := range chunks[len(chunks)-n:] {
			_ = unix.Munmap(chunk) // It fails only for memory that is not mapped.
		}
		chunks = chunks[:len(chunks)-n]
	}
	adjust := func() {
		available := readKernelCounter(t, "/proc/meminfo", "MemAvailable:") >> 10
		free(min(len(chunks), max(0, minMiB+chunkMiB-1-available)/chunkMiB))
		for ; available > maxMiB; available -= chunkMiB {
			chunk, err := unix.Mmap(-1, 0, chunkMiB<<20, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANONYMOUS|unix.MAP_POPULATE)
			if err != nil {
				t.Errorf("allocate memory: %v", err)
				return
			}
			chunks = append(chunks, chunk)
		}
	}
	// Cached programs count as available memory.
	for _, program := range []string{"/proc/self/exe", "/job/bin/cairn"} {
		lockInMemory(t, program)
	}
	adjust()
	ctx, cancel := context.WithCancel(t.Context())
	var adjusting sync.WaitGroup
	adjusting.Go(func() {
		for ticks := time.Tick(200 * time.Millisecond); ctx.Err() == nil; <-ticks {
			adjust()
		}
		free(len(chunks))
	})
	return func() {
		cancel()
		adjusting.Wait()
	}
}

func lockInMemory(t *testing.T, path string) {
	file, err := os.Open(path)
	mustSucceed(t, err)
	defer file.Close()
	info, err := file.Stat()
	mustSucceed(t, err)
	_, err = unix.Mmap(int(file.Fd()), 0, int(info.Size()), unix.PROT_READ, unix.MAP_SHARED|unix.MAP_LOCKED)
	mustSucceed(t, err)
}

func readReclaimedMiB(t *testing.T) int {
	t.Helper()
	pages := readKernelCounter(t, "/proc/vmstat", "pgsteal_kswapd") + readKernelCounter(t, "/proc/vmstat", "pgsteal_direct")
	return pages * os.Getpagesize() >> 20
}

func readKernelCounter(t *testing.T, path, name string) int {
	t.Helper()
	match := regexp.MustCompile(`(?m)^` + name + ` +(\d+)`).FindStringSubmatch(readFile(t, path))
	if match == nil {
		t.Fatalf("%s: has no %s", path, name)
	}
	n, err := strconv.Atoi(match[1])
	mustSucceed(t, err)
	return n
}
