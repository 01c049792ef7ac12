// Package bugs tests the tests: it plants a bug in a copy of the sources and expects a search to
// find it.
//
// A bug is a patch whose header describes the defect and names the search that must find it. The
// patched copies are compiled with go test -overlay, so the real sources never contain a bug. A
// patch that fails to apply fails the test. A search is a test that was not written for the bug,
// such as one that checks invariants on random histories.
//
//	make repro-NAME   # plants one bug and runs its search until it is found, 10 minutes at most
//	make bugs         # all patches apply; a sample that SEED selects compiles and is found
package bugs
