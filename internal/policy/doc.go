// Package policy decides where a share is served and when it is repaired. Its functions are pure:
// they read the replicated state and the reports of the detectors, and do no I/O. Safety does not
// depend on them, but on epochs, terms and leases.
package policy
