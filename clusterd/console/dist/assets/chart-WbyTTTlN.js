const __vite__mapDeps=(i,m=__vite__mapDeps,d=(m.f||(m.f=["assets/plot-BWUdQ1J-.js","assets/index-BIFJVs7b.js","assets/index-CE9rZxDs.css","assets/plot-Saz_VHki.css"])))=>i.map(i=>d[i]);
import{y as _,_ as o}from"./index-BIFJVs7b.js";const t=_(()=>o(()=>import("./plot-BWUdQ1J-.js"),__vite__mapDeps([0,1,2,3])));export{t as C};
