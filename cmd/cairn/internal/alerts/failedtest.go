package alerts

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/record"
)

// testRetry is the pause before a failed test is sent again.
const testRetry = time.Minute

// failedTest is a file that exists until a webhook accepts a test. Only a message can check a webhook,
// which would otherwise count as working until the first problem is not reported.
type failedTest struct {
	path    string
	version string // of the alert; a file with another one is obsolete
	// recent has the failures since the server's start, because a full disk rejects the file.
	recent *sync.Map
}

func (s *Service) failedTestOf(row *cairn.Alert) failedTest {
	return failedTest{filepath.Join(s.Dir, "failed-test-"+row.Name), fmt.Sprint(row.UpdatedAt), &s.failedTests}
}

func (f failedTest) exists() (bool, error) {
	if _, isRecent := f.recent.Load(f); isRecent {
		return true, nil
	}
	data, err := record.ReadFile(f.path)
	return data != nil && string(data) == f.version, err
}

// record stores the result of an attempt, and returns it with any error of the file.
func (f failedTest) record(result error) error {
	if result != nil {
		f.recent.Store(f, true)
		return errors.Join(result, record.WriteFile(f.path, []byte(f.version), 0o600))
	}
	return f.remove()
}

// remove leaves the file of another version, whose test may have failed in the meantime.
func (f failedTest) remove() error {
	f.recent.Delete(f)
	if exists, err := f.exists(); !exists {
		return err
	}
	if err := os.Remove(f.path); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// repeatFailedTest returns the last error of the webhook's test, or nil if a test has arrived since.
func (w *worker) repeatFailedTest(ctx context.Context) error {
	if hasFailed, err := w.test.exists(); !hasFailed {
		return err
	}
	if w.testErr == nil || time.Since(w.testedAt) >= testRetry {
		w.testErr = w.test.record(w.send.attempt(ctx, w.service.newTestMessage(w.name)))
		w.testedAt = time.Now()
	}
	if w.testErr != nil {
		w.failedAt = time.Now()
	}
	return w.testErr
}
