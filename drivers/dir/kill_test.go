package dir_test

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/drivers/drivertest"
	"github.com/cairn-storage/cairn/drivers/drivertest/testseed"
)

// numActions is the length of the action sequence that the child processes work through.
const numActions = 60

// TestRecoveryAfterKill runs a random sequence of actions on a real disk, in child processes
// that it kills at random times. Each new child repeats the interrupted action. The final state
// must equal that of a run without kills.
func TestRecoveryAfterKill(t *testing.T) {
	if path := os.Getenv("CAIRN_TEST_KILL"); path != "" {
		runChildActions(t, path)
		return
	}
	first := testseed.Get(t)
	for seed := first; seed != first+3; seed++ {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) { testKillsWithSeed(t, seed) })
	}
}

func testKillsWithSeed(t *testing.T, seed uint64) {
	r := rand.New(rand.NewPCG(seed, 2))
	base := t.TempDir()
	killed, remove := newStorage(t, base)
	defer remove()
	next, kills := 0, 0
	for next < numActions {
		var completed int
		completed, err := runAndKillChild(t, killed.(storage).Path, seed, next, r.IntN(12), time.Duration(r.IntN(6_000))*time.Microsecond)
		if err != nil {
			t.Fatalf("seed %d: child that began at action %d: %v", seed, next, err)
		}
		next += completed
		if next < numActions {
			kills++
		}
	}
	reference, removeReference := newStorage(t, inMemoryDir(t))
	defer removeReference()
	for i, action := range drivertest.RandomActions(seed, numActions)[:numActions] {
		if err := performAction(t.Context(), reference, action); err != nil {
			t.Fatalf("seed %d: action %d without a kill: %v", seed, i, err)
		}
	}
	got, want := observePool(t, killed), observePool(t, reference)
	if got.String() != want.String() || len(got.Debris) > 0 {
		t.Errorf("seed %d: after %d kills:\n%s\nwithout a kill:\n%s", seed, kills, got, want)
	}
	t.Logf("%d actions, %d kills, %d replicas in the end", numActions, kills, len(got.Objects))
}

// runAndKillChild starts a child process at the action with index next. Once the child has reported
// the given number of actions, runAndKillChild kills it after the given delay. It returns the
// number of actions that the child completed.
func runAndKillChild(t *testing.T, path string, seed uint64, next, actions int, after time.Duration) (completed int, err error) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	child := exec.CommandContext(ctx, os.Args[0], "-test.run=^TestRecoveryAfterKill$")
	child.Env = append(os.Environ(), "CAIRN_TEST_KILL="+path, fmt.Sprint("CAIRN_TEST_SEED=", seed), fmt.Sprint("CAIRN_TEST_NEXT=", next))
	out, err := child.StdoutPipe()
	if err != nil {
		return 0, err
	}
	if err := child.Start(); err != nil {
		return 0, err
	}
	var unexpected []string
	var kill *time.Timer
	lines := bufio.NewScanner(out)
	for lines.Scan() {
		switch line := lines.Text(); line {
		case "open", "PASS":
		case "done":
			completed++
		default:
			unexpected = append(unexpected, line)
		}
		if kill == nil && completed == actions {
			// The child may have exited already, which Wait reports.
			kill = time.AfterFunc(after, func() { _ = child.Process.Kill() })
		}
	}
	_, _ = io.Copy(io.Discard, out)
	err = child.Wait()
	if kill != nil {
		kill.Stop()
	}
	if len(unexpected) > 0 {
		return completed, errors.New(strings.Join(unexpected, "\n"))
	}
	if err != nil && child.ProcessState.ExitCode() != -1 { // -1 means killed by a signal, as expected.
		return completed, err
	}
	return completed, nil
}

// runChildActions is the child's main function. It performs the remaining actions and reports each
// on stdout.
func runChildActions(t *testing.T, path string) {
	seed, err := strconv.ParseUint(os.Getenv("CAIRN_TEST_SEED"), 10, 64)
	if err != nil {
		t.Fatal(err)
	}
	next, err := strconv.Atoi(os.Getenv("CAIRN_TEST_NEXT"))
	if err != nil {
		t.Fatal(err)
	}
	s := storage{drivertest.Folder{Path: path}}
	p, err := s.Open(t.Context(), nil)
	if err != nil {
		t.Fatal(err)
	}
	fmt.Println("open")
	for i, action := range drivertest.RandomActions(seed, numActions)[next:numActions] {
		if err := action.Do(t.Context(), p, s, drivertest.Tree{}); err != nil {
			t.Fatalf("action %d, %s: %v", next+i, action.Name, err)
		}
		fmt.Println("done")
	}
	if err := s.Close(p); err != nil {
		t.Fatal(err)
	}
}

// performAction opens the pool, performs one action and closes the pool.
func performAction(ctx context.Context, s drivertest.Storage, action drivertest.Action) error {
	p, err := s.Open(ctx, nil)
	if err != nil {
		return err
	}
	return errors.Join(action.Do(ctx, p, s, drivertest.Tree{}), s.Close(p))
}

func observePool(t *testing.T, s drivertest.Storage) drivertest.Observation {
	t.Helper()
	p, err := s.Open(t.Context(), nil)
	if err != nil {
		t.Fatal(err)
	}
	seen, err := drivertest.Observe(t.Context(), p, s, drivertest.Tree{})
	if err := errors.Join(err, s.Close(p)); err != nil {
		t.Fatal(err)
	}
	return seen
}
