//go:build lab

package lvm_test

import (
	"testing"

	"github.com/cairn-storage/cairn/drivers/drivertest"
)

func TestLabSendReadsOnlyChanges(t *testing.T) {
	s, remove := newLabMachine(t).newHarness().New(t)
	defer remove()
	p, err := s.Open(t.Context(), func(_ string, do func() error) error { return do() })
	must(t, err)
	drivertest.CheckSendReadsOnlyChanges(t, p)
	must(t, s.Close(p))
}
