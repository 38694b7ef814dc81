import{o as n,a as i,X as c,a5 as m}from"./index-DLqOdmNg.js";function l({text:o,run:t,done:a,...s}){n(i(c,{...s,onSubmit:async()=>{await t(),a&&m(a)},children:i("p",{children:o})}))}export{l as c};
