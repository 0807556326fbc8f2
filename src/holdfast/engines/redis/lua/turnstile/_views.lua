-- How a listing shows a claim.

-- Return the fields of `ClaimView`, in its order, with times in ms.
local function view_of(claim, is_holder, now, remaining_ms)
  return {claim.id, string.format('%.0f', claim.token), claim.weight, is_holder and 1 or 0, claim.owner, claim.payload,
    string.format('%.3f', now - claim.entered_at), string.format('%.3f', remaining_ms), math.floor(claim.waited or 0)}
end
