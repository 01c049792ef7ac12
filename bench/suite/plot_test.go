package suite

import (
	"fmt"
	"math"
	"slices"
	"strings"
)

// curve is one line in the scalability plot: a cost measured at 1,000 shares, 10,000 shares and so
// on.
type curve struct {
	name  string
	costs []float64
}

// plotSVG draws the curves as an SVG image. Each cost is shown relative to the same cost at 1,000
// shares.
func plotSVG(curves []curve) string {
	const left, bottom, width, height = 50, 270, 420, 220
	top := 2.0
	for _, c := range curves {
		top = max(top, math.Ceil(slices.Max(c.costs)/c.costs[0]))
	}
	x := func(i int) int { return left + i*width/max(1, len(curves[0].costs)-1) }
	y := func(ratio float64) int { return bottom - int(ratio/top*height) }
	var svg strings.Builder
	add := func(format string, args ...any) { fmt.Fprintf(&svg, format+"\n", args...) }
	add(`<svg xmlns="http://www.w3.org/2000/svg" width="760" height="310" font-family="sans-serif" font-size="13">`)
	add(`<rect width="760" height="310" fill="white"/><text x="%d" y="25">Cost relative to that with 1,000 shares</text>`, left)
	for ratio := 0.0; ratio <= top; ratio += math.Ceil(top / 5) {
		add(`<path d="M%d %dh%d" stroke="#ddd"/><text x="15" y="%d">%.0f×</text>`, left, y(ratio), width, y(ratio)+4, ratio)
	}
	for i := range curves[0].costs {
		add(`<text x="%d" y="%d" text-anchor="middle">%.0f shares</text>`, x(i), bottom+22, math.Pow10(3+i))
	}
	colours := []string{"#0072b2", "#d55e00", "#009e73", "#cc79a7", "#000000"}
	for n, c := range curves {
		var points []string
		for i, cost := range c.costs {
			points = append(points, fmt.Sprint(x(i), ",", y(cost/c.costs[0])))
		}
		colour := colours[n%len(colours)]
		add(`<polyline points="%s" fill="none" stroke="%s" stroke-width="2"/>`, strings.Join(points, " "), colour)
		add(`<text x="%d" y="%d" fill="%s">%s</text>`, left+width+25, 70+22*n, colour, c.name)
	}
	add(`</svg>`)
	return svg.String()
}
