package restart

import (
	"os"
	"path/filepath"
	"testing"
	"time"
)

func TestStateOfAnInterruptedRestartExpires(t *testing.T) {
	for name, test := range map[string]struct {
		age          time.Duration
		hasRestarted bool
		want         string
	}{
		"due":           {want: Due},
		"long due":      {age: 2 * doneLifetime, want: Due},
		"restarted":     {hasRestarted: true, want: Done},
		"long ago done": {age: 2 * doneLifetime, hasRestarted: true, want: None},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			s := NewService(dir, nil)
			if err := s.writeState(Due); err != nil {
				t.Fatal(err)
			}
			if err := os.Chtimes(filepath.Join(dir, stateFile), time.Time{}, time.Now().Add(-test.age)); err != nil {
				t.Fatal(err)
			}
			if test.hasRestarted {
				s = NewService(dir, nil)
			}
			if got, err := s.readState(); got != test.want || err != nil {
				t.Errorf("got %q, %v; want %q", got, err, test.want)
			}
		})
	}
}
