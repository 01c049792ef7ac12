package fsm

import (
	"cmp"
	"time"

	"github.com/cairn-storage/cairn"
)

// CertificateConditions returns a condition for each enabled user whose certificate needs renewal.
func (v *View) CertificateConditions(now time.Time) (all []cairn.Condition) {
	for u := range scanRows(v.users, "") {
		if !u.HasCertificate() || u.Account.Disabled {
			continue
		}
		ref, issued := cairn.Ref{Kind: cairn.KindUser, ID: u.Name, Name: u.Name}, cmp.Or(u.RenewedAt, u.CreatedAt)
		if c, ok := cairn.ExpiryCondition(ref, "user "+u.Name, time.Unix(0, issued), time.Unix(0, u.ExpiresAt), now); ok {
			all = append(all, c)
		}
	}
	return all
}
