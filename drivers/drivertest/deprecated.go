package drivertest

import (
	"testing"

	"github.com/cairn-storage/cairn/drivers"
)

// Deprecated: Use [SweepSampleInterval].
func Every(t *testing.T, fallback int) int { return SweepSampleInterval(t, fallback) }

// Deprecated: Use [WithoutEdgeCases].
func Ordinary(data Data) Data { return WithoutEdgeCases(data) }

// Deprecated: Use [CheckSendReadsOnlyChanges].
func ReadsChanges(t *testing.T, p drivers.Pool) { CheckSendReadsOnlyChanges(t, p) }

// Deprecated: Use [Folder.ClassifyEntries].
func (f Folder) Account(objects []drivers.Object, layout func(drivers.Object) (known, dirs []string)) (foreign map[string]string, debris []string, err error) {
	return f.ClassifyEntries(objects, layout)
}
