package mirror

import "cmp"

// units are the sizes into which a replica divides its work. The simulation reduces them, so that a
// volume of a few blocks crosses their boundaries. Zero stands for the default, which is the maximum.
type units struct {
	regionSize, scrubStep, compareStep, sumsWindow int64
	stampsPerPage, sumsPerPage                     int
}

func (u units) withDefaults() units {
	u.regionSize = cmp.Or(u.regionSize, defaultRegionSize)
	u.scrubStep = cmp.Or(u.scrubStep, ScrubStepSize)
	u.compareStep = cmp.Or(u.compareStep, maxCompareSize)
	u.sumsWindow = cmp.Or(u.sumsWindow, sumsWindow)
	u.stampsPerPage = cmp.Or(u.stampsPerPage, stampsPerPage)
	return u
}
