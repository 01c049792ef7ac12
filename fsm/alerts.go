package fsm

import (
	"iter"
	"slices"

	"github.com/cairn-storage/cairn"
)

const maxAlerts = 16

// PutAlert creates or replaces an alert. Its recipients may be new, so no problem counts as reported.
type PutAlert struct{ Alert cairn.Alert }

// DeleteAlert removes an alert.
type DeleteAlert struct{ Name string }

// RecordAlert stores the problems that one version of an alert has reported.
type RecordAlert struct {
	Name      string
	UpdatedAt int64
	Reported  []cairn.Problem
}

func (*PutAlert) opCode() Op                  { return OpPutAlert }
func (c *PutAlert) idempotencyTarget() string { return "alert/" + c.Alert.Name }

func (*DeleteAlert) opCode() Op                  { return OpDeleteAlert }
func (c *DeleteAlert) idempotencyTarget() string { return "alert/" + c.Name }

func (*RecordAlert) opCode() Op                  { return OpRecordAlert }
func (c *RecordAlert) idempotencyTarget() string { return "alert/" + c.Name }

// Alert returns the alert with the name, or nil.
func (v *View) Alert(name string) *cairn.Alert { return getRow(v.alerts, name) }

// Alerts yields all alerts, ordered by name.
func (v *View) Alerts() iter.Seq[*cairn.Alert] { return scanRows(v.alerts, "") }

func (c *PutAlert) apply(tx *Tx) (string, error) {
	row := c.Alert
	if err := cairn.CheckName("alert", row.Name); err != nil {
		return "", err
	}
	row.UpdatedAt, row.Reported = tx.meta.At, nil
	if old := tx.Alert(row.Name); old != nil {
		row.UpdatedAt = max(row.UpdatedAt, old.UpdatedAt+1)
	} else if len(slices.Collect(tx.Alerts())) >= maxAlerts {
		return "", wrapf(cairn.ErrPrecondition, "%s: the cluster has the maximum of %d alerts; remove one first", row.Ref(), maxAlerts)
	}
	putRow(tx, tx.alerts, &row)
	tx.emitEvent("setting.set", "", row.Ref(), row.Ref())
	return row.Name, nil
}

func (c *DeleteAlert) apply(tx *Tx) (string, error) {
	row := tx.Alert(c.Name)
	if row == nil {
		return "", notFoundError(cairn.KindAlert, c.Name)
	}
	removeRow(tx, tx.alerts, row.Name)
	tx.emitEvent("setting.removed", "", row.Ref(), row.Ref())
	return row.Name, nil
}

func (c *RecordAlert) apply(tx *Tx) (string, error) {
	old := tx.Alert(c.Name)
	if old == nil || old.UpdatedAt != c.UpdatedAt {
		return "", wrapf(cairn.ErrStale, "alert %s: was replaced or removed meanwhile", c.Name)
	}
	row := *old
	row.Reported = c.Reported
	putRow(tx, tx.alerts, &row)
	return row.Name, nil
}
