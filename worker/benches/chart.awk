# Draws lines of "QUERY RATIO" as a bar chart in SVG.
{ name[NR] = $1; ratio[NR] = $2; if ($2 > most) most = $2 }
END {
  left = 44; step = 34; base = 220; width = left + NR * step + 12; scale = 160 / most
  if (width < 640) width = 640
  printf "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 %d 250\" width=\"%d\" font-family=\"sans-serif\" font-size=\"12\" fill=\"#24292f\">\n", width, width
  print "<rect width=\"100%\" height=\"100%\" fill=\"#fff\"/>"
  printf "<text x=\"%d\" y=\"24\" font-size=\"15\">Nexmark with checkpoints: events per CPU second, as a multiple of Flink's</text>\n", left
  for (i = 1; i <= NR; i++) {
    x = left + (i - 0.5) * step; top = base - ratio[i] * scale
    printf "<rect x=\"%d\" y=\"%.1f\" width=\"24\" height=\"%.1f\" fill=\"#54aeff\"/>\n", x - 12, top, base - top
    printf "<text x=\"%d\" y=\"%.1f\" text-anchor=\"middle\">%.1f</text>\n", x, top - 5, ratio[i]
    printf "<text x=\"%d\" y=\"%d\" text-anchor=\"middle\">%s</text>\n", x, base + 17, name[i]
  }
  printf "<path d=\"M%d %.1fH%d\" stroke=\"#24292f\" stroke-dasharray=\"4 3\"/>\n", left, base - scale, width - 12
  printf "<text x=\"%d\" y=\"%.1f\" text-anchor=\"end\">Flink</text>\n</svg>\n", left - 6, base - scale + 4
}
