package cairn

import "time"

// AuthorityLifetime is the time from the creation of a cluster's CA to its expiry.
const AuthorityLifetime = 20 * 365 * 24 * time.Hour

// ExpiryNotice is the longest time before its expiry at which a certificate becomes a condition.
const ExpiryNotice = 30 * 24 * time.Hour

// IsNearExpiry reports whether a certificate that is valid from start to end is overdue for renewal.
// Tools renew a certificate when a third of its lifetime is left, which must raise no alarm.
func IsNearExpiry(start, end, now time.Time) bool {
	return end.Sub(now) < min(ExpiryNotice, end.Sub(start)/4)
}

// ExpiryCondition returns the condition of a certificate that the cluster has issued, if it has one.
// A certificate for at most 30 days is meant to expire, and has none.
func ExpiryCondition(owner Ref, noun string, start, end, now time.Time) (Condition, bool) {
	if end.Sub(start) > ExpiryNotice+time.Hour && IsNearExpiry(start, end, now) {
		c := Condition{Resource: owner, Health: HealthDegraded, Reason: ReasonCertificateExpiring}
		verb := " expires at "
		if now.After(end) {
			c.Reason, c.Since, verb = ReasonCertificateExpired, end.UnixNano(), " expired at "
		}
		c.Message = "the certificate of " + noun + verb + end.UTC().Format(time.RFC3339)
		return c, true
	}
	return Condition{}, false
}
