package alerts

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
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
}

func (s *Service) failedTestOf(row *cairn.Alert) failedTest {
	return failedTest{filepath.Join(s.Dir, "failed-test-"+row.Name), fmt.Sprint(row.UpdatedAt)}
}

func (f failedTest) exists() (bool, error) {
	data, err := record.ReadFile(f.path)
	return data != nil && string(data) == f.version, err
}

// record stores the result of an attempt, and returns it with any error of the file.
func (f failedTest) record(result error) error {
	if result != nil {
		return errors.Join(result, record.WriteFile(f.path, []byte(f.version), 0o600))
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
