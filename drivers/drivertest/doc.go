// Package drivertest tests drivers against the contract of package drivers. It provides conformance
// suites for pools and exporters, and a crash sweep that interrupts pool operations at each step.
//
// The package depends on no driver; each driver's tests supply a harness. Its own tests inject
// typical driver defects into a fake pool, one at a time, and check that the suite or the sweep
// detects each.
//
// A test that mounts file systems runs in a subprocess. Replay reports its results as if it had run
// in the parent.
package drivertest
